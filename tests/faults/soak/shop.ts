import { setTimeout } from "node:timers/promises";
import { until } from "../../support/until.ts";
import { time } from "../history.ts";
import { type Scene, WEB_IMAGE } from "./scene.ts";
import { nodeName } from "../model.ts";

const PORT = 8081;
/** Pause between the requests through one node, milliseconds. */
const PAUSE_MS = 200;
const REQUEST_TIMEOUT_S = 30;
/** Number of revisions after which the database is replaced too. Prime, so that this sometimes meets a fault. */
const REVISIONS_PER_DATABASE = 7;

/** The application of a {@linkcode Scene} with three web servers, whose page is the number of the revision, and their visitors. */
export class Shop implements AsyncDisposable {
  requests = 0;
  readonly #scene: Scene;
  #failures: { sentMs: number; text: string }[] = [];
  #visitors: Promise<void>[] = [];
  #isOpen = true;

  constructor(scene: Scene) {
    this.#scene = scene;
  }

  /** Deploys revision 0, and starts the load. */
  async start(): Promise<void> {
    const { machines } = this.#scene;
    await this.#scene.deploy();
    await machines.agent(0)!.ok(...await this.prepare(0));
    await this.serves(0);
    this.#visitors = machines.indexes.map((node) => this.#keepVisiting(node));
  }

  /** Writes the files of a revision, and returns the command line that deploys it. */
  async prepare(revision: number): Promise<string[]> {
    const { dir } = this.#scene;
    const web = {
      image: WEB_IMAGE,
      volumes: ["./page:/www/index.html:ro"],
      ports: [{ published: PORT, target: 8080, app_protocol: "http" }],
      mem_limit: "32m",
      healthcheck: {
        test: "wget -qO- http://127.0.0.1:8080/",
        interval: "10s",
        start_period: "1m",
        start_interval: "1s",
      },
      deploy: { replicas: 3 },
    };
    const db = { environment: { RELEASE: `${Math.floor(revision / REVISIONS_PER_DATABASE)}` } };
    await Deno.writeTextFile(`${dir}/page`, `${revision}`);
    await Deno.writeTextFile(`${dir}/revision.yaml`, JSON.stringify({ services: { web, db } }));
    return [
      "deploy",
      "--yes",
      "--no-in-place",
      "-p",
      "shop",
      "-f",
      `${dir}/compose.yaml`,
      "-f",
      `${dir}/revision.yaml`,
    ];
  }

  /** Waits until each node answers with a revision. */
  async serves(revision: number): Promise<void> {
    for (const node of this.#scene.machines.indexes) {
      let page = "";
      await until(
        () => `${nodeName(node)} serves revision ${revision}, instead of: ${page}`,
        async () => (page = (await this.#visit(node)).text) === `${revision}`,
      );
    }
  }

  /** Describes the failed requests that were sent since a time, milliseconds since the epoch. */
  failuresSince(sinceMs: number): string[] {
    return this.#failures.filter(({ sentMs }) => sentMs >= sinceMs).map(({ sentMs, text }) =>
      `${time(sentMs)} ${text}`
    );
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#isOpen = false;
    await Promise.all(this.#visitors);
  }

  async #keepVisiting(node: number): Promise<void> {
    for (; this.#isOpen; await setTimeout(PAUSE_MS)) {
      const sentMs = Date.now(), { status, text } = await this.#visit(node);
      this.requests++;
      if (status !== 200) {
        this.#failures.push({ sentMs, text: `${nodeName(node)}: ${status} ${text.trim()}` });
      }
    }
  }

  #visit(node: number) {
    return this.#scene.machines.ask(node, () => ({ port: PORT }), REQUEST_TIMEOUT_S);
  }
}
