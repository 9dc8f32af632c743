import { sleep } from "../../runtime/lib/async.ts";
import { commandLine, mountNamespace } from "../e2e/support/processes.ts";
import type { TestHost } from "../support/host.ts";
import { localRequest } from "../support/local_request.ts";
import { until } from "../support/until.ts";
import { addRow, type Model, type Role, ROLES, SECOND_WRITER } from "./model.ts";
import { type Identity, portOf } from "./project.ts";
import { Violation } from "./violation.ts";

/** Time within which a service must respond, milliseconds. It allows for a failover on a busy machine. */
const PATIENCE_MS = 90_000;
/** Time within which a surplus container must exit, milliseconds. */
const EXIT_PATIENCE_MS = 10_000;
const REQUEST_TIMEOUT_MS = 3_000;
/** Pause between the writes during a command, milliseconds. */
const WRITE_PAUSE_MS = 250;

interface Response {
  version: number;
  rows: string[];
}

/** Writes to the services through their published ports, and compares what they have with the model. */
export class Visitor {
  #rowCount = 0;
  /** Rows whose request got no response. The service may or may not have stored them. */
  readonly #unconfirmed = new Set<string>();

  constructor(
    private readonly identity: Identity,
    private readonly model: Model,
    /** Returns a live machine on which the ports are published. */
    private readonly host: () => TestHost,
  ) {}

  /** Writes a row to each service that should run. Adds the confirmed rows to the model. A `late-` row reaches the disk only when its service is stopped. */
  async write(prefix: "" | "late-" = ""): Promise<void> {
    await Promise.all(
      this.#running().map(async (role) => {
        const row = `${prefix}${role}-${++this.#rowCount}`;
        if (await this.#request(role, row)) addRow(this.model, role, row);
        else this.#unconfirmed.add(row);
      }),
    );
  }

  /** Keeps writing while `action` runs. */
  async whileWriting<T>(action: () => Promise<T>): Promise<T> {
    let hasEnded = false;
    const writing = (async () => {
      while (!hasEnded) await Promise.all([this.write(), sleep(WRITE_PAUSE_MS)]);
    })();
    try {
      return await action();
    } finally {
      hasEnded = true;
      await writing;
    }
  }

  /** Waits until the services that should run respond. Throws a {@linkcode Violation} if one does not. */
  async untilServed(): Promise<void> {
    for (const role of this.#running()) await this.#read(role);
  }

  /** Throws a {@linkcode Violation} unless exactly the expected services run, with the expected versions and rows. */
  async check(): Promise<void> {
    for (const role of this.#running()) this.#compare(role, await this.#read(role));
    for (const role of ROLES) {
      const state = this.model.services[role] ?? "removed";
      const limit = state === "running" || state === "unknown" ? 1 : 0;
      await until("", () => this.#countServers(role) <= limit, EXIT_PATIENCE_MS).catch(() => {
        if (limit === 1) throw new Violation("one writer", `${role} runs twice`);
        throw new Violation("expected data", `${role} runs, but should be ${state}`);
      });
    }
  }

  #read(role: Role): Promise<Response> {
    return until("", () => this.#request(role, ""), PATIENCE_MS).catch(() => {
      throw new Violation("working site", `${role} does not respond`);
    });
  }

  #compare(role: Role, { version, rows }: Response): void {
    const { model } = this;
    if (rows.includes(SECOND_WRITER)) throw new Violation("one writer", `${role} has found its data locked`);
    const expected = new Set(model.data[role]);
    const found = new Set(rows);
    const missing = [...expected.difference(found)];
    const extra = [...found.difference(expected).difference(this.#unconfirmed)];
    if (missing.length > 0) throw new Violation("expected data", `${role} lacks rows`, missing.join(" "));
    if (extra.length > 0) {
      throw new Violation("expected data", `${role} has unexpected rows`, extra.join(" "));
    }
    if (version !== (role === "db" ? model.deployed.version : 1)) {
      throw new Violation("expected data", `${role} has the wrong version`, `${version}`);
    }
  }

  #running(): Role[] {
    return ROLES.filter((role) => this.model.services[role] === "running");
  }

  /** Stores a row unless it is empty. Returns undefined without a response. */
  async #request(role: Role, row: string): Promise<Response | undefined> {
    const port = portOf(role, this.identity, this.model.deployed);
    const { status, text } = await localRequest(this.host(), {
      port,
      path: `/${row}`,
      timeoutMs: REQUEST_TIMEOUT_MS,
    });
    if (status !== 200) return undefined;
    const [version, ...rows] = text.split("\n").filter((line) => line !== "");
    return { version: Number(version), rows };
  }

  /** Counts the service's containers on all nodes and in Docker. A lock cannot reveal a second writer that has another copy. */
  #countServers(role: Role): number {
    const pids = [...Deno.readDirSync("/proc")].map(({ name }) => Number(name)).filter((pid) => pid > 1);
    const servers = pids.filter((pid) =>
      commandLine(pid).join(" ") === `/ledger serve ${this.identity.name}/${role}`
    );
    return new Set(servers.map(mountNamespace)).size;
  }
}
