/**
 * Finds the codec of any message, for tests that decode or generate traffic.
 */
import { EMPTY } from '../../host/net/messages.js';
import type { AnyCodec } from './payloads.js';
import { PAYLOADS } from './payloads.js';

/**
 * Codec of a message's payload, or null when such a message does not exist. A message
 * with an error has no payload.
 */
export function payloadCodec(cmd: number, fromClient: boolean, response: boolean, error: number):
AnyCodec | null {
  const row = PAYLOADS[cmd];
  if (error !== 0) return response && row !== undefined ? EMPTY : null;
  const codec = response
    ? (fromClient ? row?.clientResponse : row?.serverResponse)
    : (fromClient ? row?.clientRequest : row?.serverRequest);
  return codec ?? null;
}
