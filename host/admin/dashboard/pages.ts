/**
 * Serves the dashboard's static files and state to clients that have the secret URL token.
 */
import { createHash, timingSafeEqual } from 'node:crypto';
import * as fs from 'node:fs';
import type { HttpAddress } from '../../env/http_address.js';
import type { HttpReply, HttpServer } from '../../env/http_server.js';
import { plainReply, serveHttp } from '../../env/http_server.js';
import type { Feed } from './feed.js';

const TYPES: Readonly<Record<string, string>> = {
  html: 'text/html; charset=utf-8', css: 'text/css; charset=utf-8',
  js: 'text/javascript; charset=utf-8',
};
const PAGE_FILES = ['index.html', 'page.css', 'page.js'] as const;

/** Security headers: only our own resources, no framing, no referrer. */
const GUARDS = {
  'Content-Security-Policy': "default-src 'none'; script-src 'self'; style-src 'self'; " +
    "img-src data:; " +
    "connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
  'Referrer-Policy': 'no-referrer',
  'Cross-Origin-Resource-Policy': 'same-origin',
} as const;

export class Pages {
  private readonly files = new Map<string, HttpReply>();
  private readonly secret: Buffer;

  /** @throws ENOENT when the package build is incomplete */
  constructor(dir: URL, readonly token: string, private readonly feed: Pick<Feed, 'stateAfter'>) {
    this.secret = digest(token);
    for (const name of PAGE_FILES) {
      this.files.set(name === 'index.html' ? '' : name, {
        status: 200, type: TYPES[name.replace(/^.*\./, '')] ?? '', headers: GUARDS,
        body: fs.readFileSync(new URL(name, dir)),
      });
    }
  }

  /** @throws EADDRINUSE, EACCES */
  serve(at: HttpAddress): Promise<HttpServer> {
    return serveHttp(at, (path, hostHeader) => this.reply(path, hostHeader));
  }

  /** A request without the token gets the same 404 for every path. */
  async reply(path: string, hostHeader: string): Promise<HttpReply> {
    const [, token = '', name, seq] = /^\/([^/]*)\/([^/]*)(?:\/(\d{1,15}))?$/.exec(path) ?? [];
    const isHere = /^(127\.0\.0\.1|localhost)(:\d+)?$/.test(hostHeader);
    if (!isHere || name === undefined || !timingSafeEqual(digest(token), this.secret)) {
      return plainReply(404, 'Not found. Use the full URL that scoutfs dashboard printed.');
    }
    if (name === 'state') {
      return { status: 200, type: 'application/json', headers: GUARDS,
        body: JSON.stringify(await this.feed.stateAfter(Number(seq ?? 0))) };
    }
    return this.files.get(name) ?? plainReply(404, 'no such file');
  }
}

function digest(text: string): Buffer {
  return createHash('sha256').update(text).digest();
}
