import { setTimeout } from "node:timers/promises";
import type { TestHost } from "../../support/host.ts";
import { localRequest } from "../../support/local_request.ts";
import { until } from "../../support/until.ts";

/** Pause of a host between its requests, milliseconds. */
const PAUSE_MS = 40;
/** Number of new responses per host to wait for: the first one may belong to an earlier request. */
const SEEN_ANEW = 2;

/** Continuous requests to workloads through the proxies of several hosts, one at a time per host. */
export class Load implements AsyncDisposable {
  /** Responses by the name of the host, in order: the status, or the reason why there is none. */
  readonly #responses = new Map<string, string[]>();
  readonly #failures: string[] = [];
  readonly #done: Promise<unknown>;
  #isOver = false;

  /** Starts to request each host name in `names` through the proxy of each host. */
  constructor(hosts: readonly TestHost[], ...names: string[]) {
    this.#done = Promise.all(hosts.map((host) => this.#request(host, names)));
  }

  /** Waits for `more` further responses. At least one of them per host belongs to a request sent after this call. */
  async until(more: number): Promise<void> {
    const counts = () => Array.from(this.#responses.values(), ({ length }) => length);
    const before = counts();
    await until(`${more} more answers`, () => {
      const news = counts().map((count, i) => count - before[i]);
      return news.reduce((sum, each) => sum + each, 0) >= more && news.every((each) => each >= SEEN_ANEW);
    });
  }

  /**
   * Stops the load. Returns the number of successful responses, the failures, and the phases: responses per
   * host in order, without consecutive duplicates.
   */
  async end(): Promise<{ answered: number; failures: string[]; phases: ReadonlyMap<string, string[]> }> {
    this.#isOver = true;
    await this.#done;
    const phases = new Map<string, string[]>();
    for (const [host, all] of this.#responses) phases.set(host, all.filter((each, i) => each !== all[i - 1]));
    const answered = [...this.#responses.values()].flat().length - this.#failures.length;
    return { answered, failures: this.#failures, phases };
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.end();
  }

  async #request(host: TestHost, names: readonly string[]): Promise<void> {
    const responses: string[] = [];
    this.#responses.set(host.name, responses);
    while (!this.#isOver) {
      const headers = { host: names[responses.length % names.length] };
      const { status, text } = await localRequest(host, { port: 8080, headers });
      responses.push(status === 0 ? text : String(status));
      if (status !== 200) this.#failures.push(`${host.name}: ${status} ${text}`);
      await setTimeout(PAUSE_MS);
    }
  }
}
