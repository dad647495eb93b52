/**
 * Headless Chromium, driven through its debugging pipe: opens a page, queries it, clicks, and takes
 * screenshots.
 *
 * The pipe is a pair of descriptors (3 and 4) that carry JSON, each message ended by NUL. Only the
 * addresses that a test opens are accessed; the browser's own services are disabled.
 */
import { spawn, spawnSync } from 'node:child_process';
import type { ChildProcess } from 'node:child_process';
import { writeFileSync } from 'node:fs';
import type { Readable, Writable } from 'node:stream';
import { tempDir } from './shared.js';
import { until } from './until.js';

const PROGRAMS = ['chromium', 'chromium-browser', 'google-chrome'];
const LIMIT_MS = 60_000;

function program(): string | null {
  return PROGRAMS.find((name) => spawnSync(name, ['--version']).status === 0) ?? null;
}

/** For tap's `skip`: false when there is a browser, else the reason. */
export function skipWithoutBrowser(): false | string {
  return program() === null ? 'no chromium' : false;
}

interface Message {
  id?: number;
  result?: Record<string, unknown>;
  error?: { message: string };
  method?: string;
  params?: Record<string, unknown>;
}

interface Evaluated {
  result: { value?: unknown };
  exceptionDetails?: { text: string; exception?: { description?: string } };
}

export interface Viewport {
  width: number;
  height?: number;
  dark?: boolean;
}

export class Browser {
  /** Page errors and content security policy violations. */
  readonly errors: string[] = [];
  private readonly child: ChildProcess;
  private readonly profileDir = tempDir('scoutfs-browser');
  private readonly waiting = new Map<number, (m: Message) => void>();
  private nextId = 1;
  private session = '';

  private constructor() {
    this.child = spawn(program() ?? '', [
      '--headless', '--no-sandbox', '--remote-debugging-pipe', '--disable-gpu', '--no-first-run',
      '--disable-background-networking', '--disable-component-update', '--disable-sync',
      '--disable-extensions', '--hide-scrollbars', `--user-data-dir=${this.profileDir.dir}`,
      'about:blank',
    ], { stdio: ['ignore', 'ignore', 'ignore', 'pipe', 'pipe'] });
    let text = '';
    (this.child.stdio[4] as Readable).setEncoding('utf8').on('data', (part: string) => {
      const messages = (text + part).split('\0');
      text = messages.pop() ?? '';
      for (const m of messages) this.received(JSON.parse(m) as Message);
    });
  }

  static async start(): Promise<Browser> {
    const b = new Browser();
    const { targetInfos } = await b.send('Target.getTargets') as
      { targetInfos: { targetId: string; type: string }[] };
    const { targetId } = targetInfos.find((one) => one.type === 'page') ??
      await b.send('Target.createTarget', { url: 'about:blank' }) as { targetId: string };
    const { sessionId } = await b.send('Target.attachToTarget', { targetId, flatten: true }) as
      { sessionId: string };
    b.session = sessionId;
    for (const part of ['Page', 'Runtime', 'Log']) await b.send(`${part}.enable`);
    return b;
  }

  async setViewport({ width, height = 900, dark = false }: Viewport): Promise<void> {
    await this.send('Emulation.setDeviceMetricsOverride',
      { width, height, deviceScaleFactor: 1, mobile: false });
    await this.send('Emulation.setEmulatedMedia', {
      features: [{ name: 'prefers-color-scheme', value: dark ? 'dark' : 'light' }],
    });
  }

  async open(url: string): Promise<void> {
    await this.send('Page.navigate', { url });
    await this.until('document.readyState === "complete"');
  }

  /** The value of an expression in the page. @throws what it throws */
  async value<T>(expression: string): Promise<T> {
    const { result, exceptionDetails } = await this.send('Runtime.evaluate',
      { expression, returnByValue: true, awaitPromise: true }) as unknown as Evaluated;
    if (exceptionDetails !== undefined) {
      throw new Error(exceptionDetails.exception?.description ?? exceptionDetails.text);
    }
    return result.value as T;
  }

  /** @returns after how many ms it was true */
  async until(expression: string, limitMs = LIMIT_MS): Promise<number> {
    const startMs = performance.now();
    try {
      await until(() => this.value<boolean>(`!!(${expression})`), expression, limitMs);
    } catch (cause) {
      const text = await this.value<string>('document.body.innerText');
      throw new Error(`${String(cause)}\n${text}`, { cause });
    }
    return performance.now() - startMs;
  }

  /** As by a finger or a mouse, in the middle of an element. */
  async click(selector: string): Promise<void> {
    const { x, y } = await this.value<{ x: number; y: number }>(`(() => {
      const e = document.querySelector(${JSON.stringify(selector)});
      e.scrollIntoView({ block: 'center' });
      const r = e.getBoundingClientRect();
      return { x: r.x + r.width / 2, y: r.y + r.height / 2 };
    })()`);
    for (const type of ['mousePressed', 'mouseReleased']) {
      await this.send('Input.dispatchMouseEvent', { type, x, y, button: 'left', clickCount: 1 });
    }
  }

  async press(key: string, code = key): Promise<void> {
    const text = key === 'Enter' ? '\r' : key.length === 1 ? key : undefined;
    await this.send('Input.dispatchKeyEvent', { type: 'keyDown', key, code, text,
      windowsVirtualKeyCode: { Tab: 9, Enter: 13, ' ': 32 }[key] ?? 0 });
    await this.send('Input.dispatchKeyEvent', { type: 'keyUp', key, code });
  }

  /** The whole page as a PNG. */
  async screenshot(path: string): Promise<void> {
    const { data } = await this.send('Page.captureScreenshot',
      { format: 'png', captureBeyondViewport: true }) as { data: string };
    writeFileSync(path, Buffer.from(data, 'base64'));
  }

  async end(): Promise<void> {
    const ended = new Promise((resolve) => { this.child.once('exit', resolve); });
    // Killed, it would leave processes that still write to the directory.
    this.session = '';
    await this.send('Browser.close');
    await ended;
    this.profileDir.remove();
  }

  private send(method: string, params: object = {}): Promise<Record<string, unknown>> {
    const id = this.nextId++;
    const session = this.session === '' ? {} : { sessionId: this.session };
    const message = JSON.stringify({ id, method, params, ...session });
    (this.child.stdio[3] as Writable).write(`${message}\0`);
    return new Promise((resolve, reject) => {
      this.waiting.set(id, ({ result, error }) => {
        if (error === undefined) resolve(result ?? {});
        else reject(new Error(`${method}: ${error.message}`));
      });
    });
  }

  private received(m: Message): void {
    if (m.id !== undefined) {
      this.waiting.get(m.id)?.(m);
      this.waiting.delete(m.id);
    } else if (m.method === 'Runtime.exceptionThrown' || m.method === 'Log.entryAdded') {
      this.errors.push(JSON.stringify(m.params));
    }
  }
}
