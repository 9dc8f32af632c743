import assert from "node:assert/strict";
import { parseBackup } from "../../spec/backup_plan.ts";
import { commonTimes, expiredSnapshots } from "./catalog.ts";
import type { RetentionPolicy } from "./retention.ts";

const HOUR_MS = 3_600_000;
const DEFAULTS = parseBackup({ everySeconds: 3_600, stores: 0, keep: 0 })!;

/** The catalogs of an application's volumes. Times are hours, and the first day begins at hour 24. */
class Catalogs {
  readonly #backups = new Map<string, Parameters<typeof expiredSnapshots>[0]>();
  #hour = 23;

  constructor(readonly policy: RetentionPolicy = DEFAULTS) {}

  /** Makes hourly backups, and returns the hour of the last one. */
  backUp(volumes: string[], { count = 1, isManual = false, isWhole = true } = {}): number {
    for (let i = 0; i < count; i++) {
      const added = { snapshot: `${++this.#hour}`, atMs: BigInt(this.#hour * HOUR_MS), volumes, isManual };
      for (const id of volumes) this.#backups.set(id, [...this.#backups.get(id) ?? [], added]);
      const times = this.hours(...volumes).map((hour) => hour * HOUR_MS);
      for (const id of volumes) {
        const own = this.#backups.get(id)!;
        const expired = expiredSnapshots(own, { ...this.policy, volumes, isWhole, times });
        this.#backups.set(id, own.filter(({ snapshot }) => !expired.includes(snapshot)));
      }
    }
    return this.#hour;
  }

  pass(hours: number): void {
    this.#hour += hours;
  }

  /** Returns the hours at which all these volumes have a backup. */
  hours(...volumes: string[]): number[] {
    return commonTimes(volumes.map((id) => this.#backups.get(id)!.map(({ snapshot }) => Number(snapshot))));
  }
}

Deno.test("by default, the newest 24 backups and the last ones of 30 days are kept", () => {
  const catalogs = new Catalogs();
  const last = catalogs.backUp(["db"], { count: 35 * 24 });
  const daily = Array.from({ length: 29 }, (_, i) => last - 24 * (29 - i));
  const newest = Array.from({ length: 24 }, (_, i) => last - 23 + i);
  assert.deepEqual(catalogs.hours("db"), [...daily, ...newest]);
});

Deno.test("periodic backups displace a manual one only after 30 days", () => {
  for (const policy of [DEFAULTS, { keep: 1, keepDaily: 0 }]) {
    const catalogs = new Catalogs(policy);
    const manual = catalogs.backUp(["db"], { isManual: true });
    catalogs.backUp(["db"], { count: 30 * 24 });
    assert(catalogs.hours("db").includes(manual));
    catalogs.backUp(["db"]);
    assert(!catalogs.hours("db").includes(manual));
  }
});

Deno.test("manual backups displace only manual backups of the same volumes", () => {
  const catalogs = new Catalogs({ keep: 2, keepDaily: 0 });
  const whole = catalogs.backUp(["db", "files"], { isManual: true });
  const single = catalogs.backUp(["db"], { count: 3, isManual: true, isWhole: false });
  const last = catalogs.backUp(["db", "files"], { count: 3 });
  assert.deepEqual(catalogs.hours("db"), [whole, single - 1, single, last - 1, last]);
});

Deno.test("daily restore points outlast a new volume and frequent partial backups", () => {
  const catalogs = new Catalogs({ keep: 2, keepDaily: 30 });
  const daily = [0, 1].map(() => {
    const whole = catalogs.backUp(["db", "files"], { count: 12 });
    catalogs.backUp(["db"], { count: 12, isWhole: false });
    return whole;
  });
  const last = catalogs.backUp(["db", "files", "new"], { count: 5 });
  assert.deepEqual(catalogs.hours("db", "files"), [...daily, last - 1, last]);
});

Deno.test("a clock that jumps ahead makes no daily or manual backup expire", () => {
  const catalogs = new Catalogs({ keep: 1, keepDaily: 30 });
  const before = [catalogs.backUp(["db"], { isManual: true }), catalogs.backUp(["db"], { count: 2 })];
  catalogs.pass(365 * 24);
  const last = catalogs.backUp(["db"], { count: 2 });
  assert.deepEqual(catalogs.hours("db"), [...before, last]);
});
