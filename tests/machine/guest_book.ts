import assert from "node:assert/strict";
import { type Machine, ROOT, VM_SCRIPT } from "./machine.ts";

const PORT = 8081;

/** The application examples/guestbook on a machine, with a record of the entries that it has confirmed. */
export class GuestBook {
  readonly #machine: Machine;
  readonly #confirmed: string[] = [];
  #sent = 0;

  constructor(machine: Machine) {
    this.#machine = machine;
  }

  /** Deploys the application with the script that its users run. */
  async deploy(): Promise<void> {
    await this.#machine.put(["guestbook"], { from: `${ROOT}/examples`, to: `${ROOT}/examples` });
    const env = { HYPERCORE: `${VM_SCRIPT} run hypercore` };
    // Under emulation, frequent health checks take half of the machine's time, and a connection can take more than 5 s.
    const healthcheck = { interval: "2m", timeout: "1m", start_period: "10m", start_interval: "5s" };
    const services = { web: { healthcheck, environment: { PGCONNECT_TIMEOUT: "120" } }, db: { healthcheck } };
    await this.#machine.run(`echo '${JSON.stringify({ services })}' >/root/emulated.yaml`);
    await this.#machine.onHost(
      `${ROOT}/examples/deploy.sh`,
      ["guestbook", "--file", "/root/emulated.yaml"],
      env,
    );
  }

  /** Adds entries without a pause. Calls `fault` once five were confirmed, and ends after that. */
  async signDuring(fault: () => Promise<unknown>): Promise<void> {
    const stop = new AbortController();
    const writing = this.#sign(stop.signal);
    try {
      const wanted = this.#confirmed.length + 5;
      await this.#machine.until(
        "entries are confirmed",
        () => Promise.resolve(this.#confirmed.length >= wanted),
      );
      await fault();
    } finally {
      stop.abort();
      await writing;
    }
  }

  /** Waits until the application serves, and asserts that its database has every confirmed entry. Returns their number. */
  async check(): Promise<number> {
    await this.#machine.page(PORT);
    const query = `PGPASSWORD=change-me psql -h 127.0.0.1 -U postgres -Atc "select text from entries"`;
    const stored = new Set(
      (await this.#machine.run(`hypercore exec guestbook/db sh -c '${query}'`)).split("\n"),
    );
    assert.deepEqual(this.#confirmed.filter((text) => !stored.has(text)), []);
    return this.#confirmed.length;
  }

  async #sign(signal: AbortSignal): Promise<void> {
    while (!signal.aborted) {
      const text = `entry-${++this.#sent}`;
      const status = await this.#machine.curl(PORT, "-m", "20", "-w", "%{http_code}", "-d", `text=${text}`);
      if (status === "303") this.#confirmed.push(text);
    }
  }
}
