import { create } from "@bufbuild/protobuf";
import { type Usage, UsageSchema } from "../../../proto/gen/hypercore/v1/usage_pb.ts";
import { emptyHours, type Figure, FIGURE_TABLE, FIGURES, HOUR_MS, type UsageBody } from "./record.ts";
import { compareTexts } from "../../../runtime/lib/text.ts";

const KIB_PER_GIB = 1 << 20;

/** Whole hours from `sinceMs` up to but excluding `untilMs`, in milliseconds since the epoch. */
export interface Period {
  sinceMs: number;
  untilMs: number;
}

interface Total extends Record<Figure, number> {
  name: string;
  ownedSinceMs: number;
  volumeKibHours: number;
  /** The hourly sizes that are already counted, by day and volume id. */
  volumes: Map<string, number[]>;
}

/**
 * Adds up usage records, in any order, to the totals of a period. Add each record only once. If several nodes
 * report a volume for the same hour, as after a move, only the largest size counts.
 */
export class UsageTotals {
  readonly #period: Period;
  readonly #totals = new Map<string, Total>();

  constructor(period: Period) {
    this.#period = period;
  }

  add(body: UsageBody): void {
    const total = this.#totalOf(body);
    const from = Math.max(0, (this.#period.sinceMs - body.day_ms) / HOUR_MS);
    const to = Math.min(body.cpu_us.length, (this.#period.untilMs - body.day_ms) / HOUR_MS);
    for (const figure of FIGURES) {
      for (let hour = from; hour < to; hour++) total[figure] += body[figure][hour];
    }
    for (const { id, kib } of body.volumes) {
      const key = `${body.day_ms} ${id}`;
      const counted = total.volumes.getOrInsertComputed(key, emptyHours);
      for (let hour = from; hour < to; hour++) {
        total.volumeKibHours += Math.max(0, kib[hour] - counted[hour]);
        counted[hour] = Math.max(counted[hour], kib[hour]);
      }
    }
  }

  /** Returns the totals by name and owner, without the names that used nothing in the period. */
  list(): Usage[] {
    return [...this.#totals.values()]
      .filter((total) => total.volumeKibHours > 0 || FIGURES.some((figure) => total[figure] > 0))
      .sort((a, b) => compareTexts(a.name, b.name) || a.ownedSinceMs - b.ownedSinceMs)
      .map((total) =>
        create(UsageSchema, {
          name: total.name,
          ownedSinceMs: total.ownedSinceMs,
          volumeGibHours: total.volumeKibHours / KIB_PER_GIB,
          ...Object.fromEntries(FIGURES.map((figure) => {
            const { field, per } = FIGURE_TABLE[figure];
            return [field, total[figure] / per];
          })),
        })
      );
  }

  #totalOf({ name, owned_since_ms }: UsageBody): Total {
    // A change of owner before the period does not divide the period's totals.
    const ownedSinceMs = owned_since_ms > this.#period.sinceMs ? owned_since_ms : 0;
    const key = `${ownedSinceMs} ${name}`;
    return this.#totals.getOrInsertComputed(key, () => ({
      ...Object.fromEntries(FIGURES.map((figure) => [figure, 0])) as Record<Figure, number>,
      name,
      ownedSinceMs,
      volumeKibHours: 0,
      volumes: new Map(),
    }));
  }
}
