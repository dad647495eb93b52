/**
 * A program: a mock S3 server on loopback, whose access keys a shell script grants and revokes.
 *
 * In its working directory, the file `grants/ID` makes a key valid. It has a regular expression for
 * the allowed requests, which are written as `OPERATION KEY`. The server appends each request to
 * `requests`, stores what is uploaded in `uploads`, and writes its port to `port`.
 */
import * as fs from 'node:fs';
import { MOCK_KEY_ID, MockS3, errorReply } from '../archiver/mock_s3.js';

const server = await new MockS3().start();
server.fault = ({ op, key, query, headers, body }, serve) => {
  const id = /Credential=(\w+)/.exec(headers.authorization ?? '')?.[1] ?? '';
  const request = `${op} ${key || (query.get('prefix') ?? '')}`;
  const isValid = fs.existsSync(`grants/${id}`);
  const isAllowed =
    isValid && new RegExp(fs.readFileSync(`grants/${id}`, 'utf8').trim()).test(request);

  fs.appendFileSync('requests', `${isAllowed ? 'allowed' : 'denied'} ${id} ${request}\n`);
  if (!isAllowed) return errorReply(403, isValid ? 'AccessDenied' : 'InvalidAccessKeyId');

  fs.appendFileSync('uploads', body);
  // The mock knows only its own key.
  headers.authorization = headers.authorization?.replace(id, MOCK_KEY_ID);
  return serve();
};
fs.writeFileSync('port', String(server.port));
