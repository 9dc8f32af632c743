import { until } from "../../support/until.ts";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import type { RevisionEvent, Traffic } from "./revision_client.ts";

const ALL: readonly Traffic[] = ["GET", "POST", "WebSocket"];

/** Constant traffic of the program `revision_client.ts` through the proxy of one node. */
export class RevisionLoad implements AsyncDisposable {
  readonly events: RevisionEvent[] = [];
  readonly #child: Deno.ChildProcess;
  readonly #read: Promise<void>;
  #isOver = false;

  constructor(readonly agent: Pick<LiveAgent, "host" | "name">) {
    const [config, program] = ["../../../deno.json", "./revision_client.ts"].map((path) =>
      new URL(path, import.meta.url).pathname
    );
    const args = ["run", "-A", "--no-check", "--config", config, program, agent.name];
    this.#child = agent.host.spawn(Deno.execPath(), args, {
      stdin: "piped",
      stdout: "piped",
      stderr: "inherit",
    });
    this.#read = this.#follow();
  }

  /** Waits until each traffic has received an answer of a revision. */
  async reach(revision: string): Promise<void> {
    await until(
      () => `${this.agent.name} serves ${revision}: ${JSON.stringify(this.events.slice(-9))}`,
      () => {
        return ALL.every((traffic) => this.revisions(traffic).at(-1) === revision);
      },
    );
  }

  /** Returns the revisions that answered a traffic, in order. */
  revisions(traffic: Traffic): string[] {
    return this.events.flatMap((event) => event.traffic === traffic ? event.revision ?? [] : []);
  }

  /** Returns the ids of the rows that the application has confirmed; complete after {@linkcode end}. */
  stored(): string[] {
    const failed = new Set(
      this.events.filter(({ traffic, failure }) => traffic === "POST" && failure !== undefined).map((
        { number },
      ) => number),
    );
    return Array.from({ length: this.count("POST") }, (_, i) => i + 1)
      .filter((number) => !failed.has(number)).map((number) => `${this.agent.name}-${number}`);
  }

  /** Returns the number of requests or messages; complete after {@linkcode end}. */
  count(traffic: Traffic): number {
    return this.events.findLast((event) => event.traffic === traffic)?.number ?? 0;
  }

  /** Stops the traffic after its current requests. */
  async end(): Promise<void> {
    if (!this.#isOver) {
      this.#isOver = true;
      await this.#child.stdin.close().catch(() => {}); // it has ended
    }
    await this.#read;
    await this.#child.status;
  }

  async #follow(): Promise<void> {
    let rest = "";
    for await (const text of this.#child.stdout.pipeThrough(new TextDecoderStream())) {
      const lines = (rest + text).split("\n");
      rest = lines.pop()!;
      this.events.push(...lines.map((line) => JSON.parse(line)));
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.end();
  }
}
