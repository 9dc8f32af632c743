import { create } from "@bufbuild/protobuf";
import {
  PeriodSchema,
  type StoredEvent,
  StoredEventSchema,
  type StoredIncident,
  StoredIncidentSchema,
  Visibility,
} from "../../../proto/gen/hypercore/v1/history_pb.ts";
import { collectGarbage } from "../../../runtime/deno/free_memory.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { ignoreMissing, makeDirectory } from "../../../runtime/lib/files.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { JsonFile } from "../../../runtime/lib/json_file.ts";
import { bestOf, continued, type Coverage, doubted, leadMs } from "./core/coverage.ts";
import { MAX_EVENT_FILE_BYTES, RELAPSE_MS } from "./core/limits.ts";
import { isNearGap, isSuperseded, mergeIncidents, missingEvents, shifted } from "./core/merge.ts";
import { topicOf } from "./core/observation.ts";
import { keptEvents, keptIncidents, lineOf, type Retention } from "./core/retention.ts";
import { isWellFormed } from "./core/well_formed.ts";
import { LineFile } from "./line_file.ts";

/** When the event file is full, it is trimmed to this fraction of its maximum size. */
const KEPT = 0.75;
/**
 * How much the incident file may grow before superseded versions of incidents are removed from it, in bytes.
 */
const INCIDENT_SLACK_BYTES = 256 << 10;
/**
 * Lines written within this time before a crash may not have reached the disk, in milliseconds. By default,
 * Linux flushes them within 35 s.
 */
const UNSYNCED_MS = 40_000;

/** Number of events or incidents loaded at once above which it is worth forcing a garbage collection. */
const MANY_ENTRIES = 1_000;

/** How the previous run of the agent ended. */
export interface LastRun {
  /**
   * The latest time at which the previous agent is known to have been running, in milliseconds since the Unix
   * epoch.
   */
  untilMs: number;
  /** Whether the previous agent was stopped deliberately. */
  wasStopped: boolean;
}

/**
 * Some of the events and incidents that a node has recorded, with the periods in which it could observe the
 * cluster (`coverage`).
 */
export interface Excerpt {
  coverage: Coverage;
  incidents: StoredIncident[];
  events: StoredEvent[];
}

export interface HistoryStoreOptions extends Pick<Retention, "scopeOf"> {
  /** Returns the time in milliseconds since the Unix epoch; see `HistoryClock`. */
  nowMs: () => number;

  log: Log;
}

/**
 * Stores a node's history in a directory. A damaged file loses only its own content.
 *
 * - `events.jsonl` is read only on request.
 * - `incidents.jsonl` can have several versions of an incident, of which the last counts.
 * - `coverage.json` lists the observed periods. Its modification time says until when the agent was running.
 */
export class HistoryStore implements AsyncDisposable {
  readonly #dir: string;
  readonly #options: HistoryStoreOptions;
  readonly #events: LineFile;
  readonly #incidentFile: LineFile;
  /** Incidents by application name or workload id, oldest first. */
  #incidents = new Map<string, StoredIncident[]>();
  #incidentBytes = 0;
  #coverage: Coverage = [];
  #saving = Promise.resolve();
  #hasGarbage = false;
  /** Time at which this agent loaded the history files; undefined until then. */
  #loadedMs: number | undefined;

  constructor(dir: string, options: HistoryStoreOptions) {
    const { log } = options;
    this.#dir = dir;
    this.#options = options;
    this.#events = new LineFile(`${dir}/events.jsonl`, {
      maxBytes: () => MAX_EVENT_FILE_BYTES,
      shrink: async (read) => this.#trim(this.#parse(await read())),
      log,
    });
    this.#incidentFile = new LineFile(`${dir}/incidents.jsonl`, {
      maxBytes: () => this.#incidentBytes + INCIDENT_SLACK_BYTES,
      shrink: () => Promise.resolve(this.#setIncidents(this.incidents())),
      log,
    });
  }

  /**
   * Reads the history files. Must be called before anything is added. Returns how the previous agent run
   * ended; undefined if there was none.
   */
  async load(): Promise<LastRun | undefined> {
    try {
      await makeDirectory(this.#dir, { mode: 0o700 });
      const lines = (await this.#incidentFile.read((line) => isWellFormed(StoredIncidentSchema, line))).map((
        line,
      ) => create(StoredIncidentSchema, line));
      const latest = new Map(lines.map((each) => [`${topicOf(each)} ${each.startedAtMs}`, each]));
      this.#setIncidents([
        ...latest.values().map((each) => each.endedAtMs > 0 ? each : { ...each, hasGap: true }),
      ]);
      const stored = await this.#coverageFile.read();
      if (stored === undefined) return undefined;
      const { periods, stoppedAtMs } = stored;
      if (![...periods, { fromMs: stoppedAtMs }].every((each) => isWellFormed(PeriodSchema, each))) {
        throw new Error("coverage.json is damaged");
      }
      const files = [this.#coverageFile.path, `${this.#dir}/events.jsonl`];
      const stats = await Promise.all(files.map((path) => Deno.stat(path).catch(ignoreMissing)));
      const aliveMs = stoppedAtMs ?? Math.max(...stats.map((stat) => stat?.mtime?.getTime() ?? 0));
      // Cap the time at the present, because the clock may have been set back.
      const untilMs = Math.min(aliveMs, this.#options.nowMs());
      const wasStopped = stoppedAtMs !== undefined;
      // After a crash, the last lines of the incident file may be lost, including one that ended an incident.
      // So treat the history as incomplete from the start of the oldest open incident, which makes this node
      // fetch that time from other nodes.
      const open = this.incidents().filter(({ endedAtMs }) => endedAtMs === 0);
      const doubtedMs = open.reduce(
        (ms, { startedAtMs }) => Math.min(ms, startedAtMs),
        aliveMs - UNSYNCED_MS,
      );
      const written = wasStopped ? periods : doubted(periods, doubtedMs);
      this.#coverage = continued(written, aliveMs, Visibility.NONE);
      if (untilMs < aliveMs) this.#shift(untilMs - aliveMs, untilMs - RELAPSE_MS);
      return { untilMs, wasStopped };
    } catch (error) {
      this.#options.log.warn("cannot read the history", { dir: this.#dir, error: reasonOf(error) });
    } finally {
      this.#loadedMs = this.#options.nowMs();
    }
  }

  /**
   * Adjusts the history after the system clock has jumped by `stepMs`. Incidents that are ongoing or could
   * still continue are shifted, and so is anything that would now lie in the future. Older entries keep their
   * times, because a clock is usually set after a boot or a pause, and was correct before.
   */
  clockStepped(stepMs: number): void {
    if (this.#loadedMs === undefined) return;
    const recentMs = this.#options.nowMs() - RELAPSE_MS;
    this.#shift(stepMs, stepMs < 0 ? recentMs : Math.max(this.#loadedMs, recentMs - stepMs));
    this.#loadedMs += stepMs;
  }

  get coverage(): Coverage {
    this.#noticeClockStep();
    return this.#coverage;
  }

  /** Records how completely this node observes the cluster from `fromMs` on. */
  cover(fromMs: number, visibility: Visibility): void {
    this.#coverage = continued(this.#coverage, fromMs, visibility);
    this.#saveCoverage();
  }

  /**
   * Records the current time as the agent's last sign of life. Also frees the memory that an earlier large
   * read of the history has used, which an idle agent would otherwise keep.
   */
  touch(): void {
    if (this.#hasGarbage) collectGarbage();
    this.#hasGarbage = false;
    const now = new Date(this.#options.nowMs());
    // Update the modification time of the file that tracks when this agent was running. If that fails,
    // rewrite the file, which may be missing because the disk was full.
    Deno.utime(this.#coverageFile.path, now, now).catch(() => this.#saveCoverage());
  }

  addEvent(event: StoredEvent): void {
    this.#events.append(lineOf(event));
  }

  /** Returns the events whose time `isWanted` accepts, oldest first. */
  async events(isWanted: (atMs: number) => boolean = () => true): Promise<StoredEvent[]> {
    return this.#parse(await this.#events.read((line) => isWanted((line as StoredEvent).atMs)));
  }

  /** Returns the incidents of one application or workload, or all incidents if `subject` is omitted. */
  incidents(subject?: string): StoredIncident[] {
    this.#noticeClockStep();
    return subject === undefined ? [...this.#incidents.values()].flat() : this.#incidents.get(subject) ?? [];
  }

  /** Adds an incident, or replaces its earlier version. */
  putIncident(incident: StoredIncident): void {
    const all = this.#incidents.get(incident.subject) ?? [];
    const line = lineOf(incident);
    const topic = topicOf(incident);
    const at = all.findLastIndex((each) =>
      each.startedAtMs === incident.startedAtMs && topicOf(each) === topic
    );
    if (at >= 0 && lineOf(all[at]) === line) return;
    this.#incidents.set(incident.subject, at < 0 ? [...all, incident] : all.with(at, incident));
    this.#incidentFile.append(line);
  }

  /**
   * Fills the gaps in the local history with another node's history, skipping malformed entries. `self` is
   * the local node's name. Throws if the files cannot be written.
   */
  async merge({ coverage, incidents, events }: Excerpt, self: string): Promise<void> {
    const other = {
      coverage: coverage.filter((each) => isWellFormed(PeriodSchema, each)),
      incidents: incidents.filter((each) => isWellFormed(StoredIncidentSchema, each)),
      events: events.filter((each) => isWellFormed(StoredEventSchema, each)),
    };
    const comparison = { mine: this.coverage, theirs: other.coverage, nowMs: this.#options.nowMs(), self };
    const before = this.incidents();
    const merged = mergeIncidents([before, other.incidents], comparison);
    if (new Set(merged).symmetricDifference(new Set(before)).size > 0) {
      this.#setIncidents(merged);
      await this.#rewriteIncidents();
    }
    const best = bestOf(comparison.mine, other.coverage);
    if (leadMs([best, comparison.mine], { fromMs: 0, toMs: comparison.nowMs }) === 0) return;
    const nearby = await this.events((atMs) => isNearGap(atMs, comparison));
    const added = missingEvents([nearby, other.events], comparison);
    this.#hasGarbage ||= added.length > MANY_ENTRIES;
    await this.#events.edit({
      isKept: (line) => !isSuperseded(line as StoredEvent, comparison),
      added: () => added.map(lineOf),
    });
    this.#coverage = bestOf(this.#coverage, other.coverage);
    this.#saveCoverage();
  }

  /** Flushes pending writes, and records that the agent was stopped deliberately. */
  async [Symbol.asyncDispose](): Promise<void> {
    const stoppedAtMs = this.#options.nowMs();
    await Promise.all([this.#events[Symbol.asyncDispose](), this.#incidentFile[Symbol.asyncDispose]()]);
    // Write the note that the agent was stopped deliberately only after the history files are flushed. The
    // next agent concludes from that note that the history is complete.
    this.#saveCoverage(stoppedAtMs);
    await this.#saving;
  }

  /**
   * Shifts the times in the history by `stepMs` after the system clock has jumped. Applies to the periods
   * from `fromMs` on during which this node observed the cluster, and to the incidents that had not ended by
   * then.
   */
  #shift(stepMs: number, fromMs: number): void {
    // Select the incidents whose times must not be shifted. These are the incidents that ended before
    // `fromMs`. If the clock has jumped forward, they also include incidents that began before this agent
    // started, because their start times date from before the boot, when the clock was still correct.
    const stays = ({ startedAtMs, endedAtMs, visibility }: StoredIncident) =>
      (endedAtMs || Infinity) < fromMs ||
      stepMs > 0 && visibility === Visibility.NONE && startedAtMs < this.#loadedMs!;
    const all = this.incidents().map((each) => stays(each) ? each : shifted(each, stepMs));
    this.#incidents = Map.groupBy(all, ({ subject }) => subject);
    this.#rewriteIncidents().catch((error) =>
      this.#options.log.warn("cannot write the history", { dir: this.#dir, error: reasonOf(error) })
    );
    this.#coverage = this.#coverage.reduce<Coverage>(
      (moved, each) => continued(moved, each.fromMs + (each.fromMs < fromMs ? 0 : stepMs), each.visibility),
      [],
    );
    this.#saveCoverage();
  }

  /** Reads the clock, which calls {@linkcode clockStepped} if the clock has jumped. */
  #noticeClockStep(): void {
    this.#options.nowMs();
  }

  #rewriteIncidents(): Promise<void> {
    return this.#incidentFile.edit({ isKept: () => false, added: () => this.incidents().map(lineOf) });
  }

  get #coverageFile(): JsonFile<{ periods: Coverage; stoppedAtMs?: number }> {
    const path = `${this.#dir}/coverage.json`;
    return new JsonFile(path, { onDamage: "throw", draft: `${path}.new` });
  }

  #saveCoverage(stoppedAtMs?: number): void {
    const file = this.#coverageFile;
    this.#saving = this.#saving
      .then(() => file.write({ periods: this.#coverage, stoppedAtMs }))
      .catch((error) =>
        this.#options.log.warn("cannot write the history", { file: file.path, error: reasonOf(error) })
      );
  }

  #parse(lines: readonly object[]): StoredEvent[] {
    this.#hasGarbage ||= lines.length > MANY_ENTRIES;
    return lines.filter((line) => isWellFormed(StoredEventSchema, line)).map((line) =>
      create(StoredEventSchema, line)
    ).sort((a, b) => a.atMs - b.atMs);
  }

  #trim(events: readonly StoredEvent[]): string[] {
    const { nowMs, scopeOf } = this.#options;
    return keptEvents(events, { maxBytes: MAX_EVENT_FILE_BYTES * KEPT, nowMs: nowMs(), scopeOf });
  }

  /** Stores the incidents that fit within the retention limits. Returns their serialized lines. */
  #setIncidents(incidents: readonly StoredIncident[]): string[] {
    const kept = keptIncidents(incidents, { ...this.#options, nowMs: this.#options.nowMs() });
    const lines = kept.map(lineOf);
    this.#hasGarbage ||= kept.length > MANY_ENTRIES;
    this.#incidents = Map.groupBy(kept, ({ subject }) => subject);
    this.#incidentBytes = lines.reduce((sum, { length }) => sum + length, 0);
    return lines;
  }
}
