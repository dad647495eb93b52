/**
 * Joins the requests of concurrent tasks into batch calls, so that code for one file can use them.
 *
 * Invariants
 *   - one call runs at a time, and takes the requests that have arrived meanwhile, in their order
 *   - a request is answered by a call that began after it
 */
interface Pending<Request, Result> {
  request: Request;
  resolve: (result: Result) => void;
  reject: (error: unknown) => void;
}

export class Coalescer<Request, Result> {
  private readonly pending: Pending<Request, Result>[] = [];
  private isRunning = false;

  /** @param call returns a result for each request */
  constructor(private readonly requestsMax: number,
    private readonly call: (requests: Request[]) => Promise<Result[]>) {}

  request(request: Request): Promise<Result> {
    return new Promise((resolve, reject) => {
      this.pending.push({ request, resolve, reject });
      if (!this.isRunning) void this.drain();
    });
  }

  private async drain(): Promise<void> {
    this.isRunning = true;
    // Tasks that were started together make their requests before this continues.
    await Promise.resolve();
    while (this.pending.length > 0) {
      const taken = this.pending.splice(0, this.requestsMax);
      try {
        const results = await this.call(taken.map(({ request }) => request));
        for (const [i, { resolve }] of taken.entries()) resolve(results[i] as Result);
      } catch (e) {
        for (const { reject } of taken) reject(e);
      }
    }
    this.isRunning = false;
  }
}
