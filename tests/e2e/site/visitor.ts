import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import type { TestHost } from "../../support/host.ts";
import { onEachLine } from "../../support/lines.ts";
import { until } from "../../support/until.ts";

/** Posts the numbers from 1 to the URL `$0`, each with an upload of the numbers from there, and prints those that were confirmed. */
const POST_FOREVER = `id=0
while sleep 0.2; do
  id=$((id + 1))
  answer=$(seq $id $((id + $1 - 1)) | curl -s --noproxy '*' --connect-timeout 1 -m 5 --data-binary @- "$0?$id")
  [ "$answer" != $id ] || echo $id
done`;
const LINES_PER_UPLOAD = 2_000;

/** A client of the site that knows one address, and writes until its host ends. */
export class Visitor {
  readonly #confirmed: number[] = [];
  #lastMs = performance.now();
  #longestGapMs = 0;

  constructor(private readonly host: TestHost, private readonly address: string) {
    const url = `http://${address}/cgi-bin/post`;
    const child = host.spawn("sh", ["-c", POST_FOREVER, url, `${LINES_PER_UPLOAD}`], {
      stdin: "null",
      stdout: "piped",
    });
    onEachLine(child, (id) => {
      this.#confirmed.push(Number(id));
      this.#longestGapMs = Math.max(this.#longestGapMs, performance.now() - this.#lastMs);
      this.#lastMs = performance.now();
    });
  }

  /** Waits for further confirmations: so many that some of them were asked for after this call. */
  async isServed(): Promise<void> {
    const wanted = this.#confirmed.length + 5;
    await until("the site confirms writes", () => this.#confirmed.length >= wanted);
  }

  /** Runs `work`, and returns the ids of the writes that the site did not confirm meanwhile. */
  async failuresDuring(work: () => Promise<unknown>): Promise<number[]> {
    await this.isServed();
    const first = this.#confirmed.at(-1)!;
    await work();
    await this.isServed();
    const ids = Array.from({ length: this.#confirmed.at(-1)! - first }, (_, index) => first + index);
    return ids.filter((id) => !this.#confirmed.includes(id));
  }

  /** Asserts that the site has each row and each upload that it has confirmed. */
  async findsAll(): Promise<void> {
    const confirmed = [...this.#confirmed];
    const lines = await until("the site lists its data", async () => {
      const args = ["-s", "--noproxy", "*", "-m", "20", `http://${this.address}/cgi-bin/all`];
      const { stdout } = await this.host.runCommand({ program: "curl", args, timeoutMs: 60_000 });
      return stdout.endsWith("end\n") ? new Set(stdout.split("\n")) : undefined;
    });
    assert.deepEqual(confirmed.filter((id) => !lines.has(`row ${id}`)), [], "rows are missing");
    assert.deepEqual(confirmed.filter((id) => !lines.has(`${md5Of(id)}  ${id}`)), [], "uploads are missing");
  }

  /** Returns the number of confirmed writes, and the longest time between two since the last call, as text. */
  takeReport(): string {
    const seconds = (this.#longestGapMs / 1_000).toFixed(1);
    this.#longestGapMs = 0;
    return `${this.#confirmed.length} writes are confirmed; the longest pause was ${seconds} s`;
  }
}

function md5Of(id: number): string {
  const upload = Array.from({ length: LINES_PER_UPLOAD }, (_, index) => `${id + index}\n`).join("");
  return createHash("md5").update(upload).digest("hex");
}
