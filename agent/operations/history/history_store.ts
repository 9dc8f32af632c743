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
import { ignoreMissing, makeDirectory, readIfExists, writeAtomically } from "../../../runtime/lib/files.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { bestOf, continued, type Coverage, doubted, leadMs } from "./core/coverage.ts";
import { MAX_EVENT_FILE_BYTES, RELAPSE_MS } from "./core/limits.ts";
import { isNearGap, isSuperseded, mergeIncidents, missingEvents, shifted } from "./core/merge.ts";
import { topicOf } from "./core/observation.ts";
import { keptEvents, keptIncidents, lineOf } from "./core/retention.ts";
import { isWellFormed } from "./core/well_formed.ts";
import { LineFile } from "./line_file.ts";

/** Size to which the full file of events is trimmed, as a fraction of its maximum. */
const KEPT = 0.75;
/** Growth of the file of incidents after which their earlier versions are removed from it, bytes. */
const INCIDENT_SLACK_BYTES = 256 << 10;
/** Time before a crash whose lines may not have reached the disk, milliseconds. By default, Linux writes them within 35 s. */
const UNSYNCED_MS = 40_000;

/** Number of events or incidents in memory at once after which a garbage collection pays. */
const MANY_ENTRIES = 1_000;

/** The end of the previous agent. */
export interface LastRun {
  /** The latest time at which it is known to have run, milliseconds since the epoch. */
  untilMs: number;
  /** Whether it was stopped on purpose. */
  wasStopped: boolean;
}

/** A part of a node's history. */
export interface Excerpt {
  coverage: Coverage;
  incidents: StoredIncident[];
  events: StoredEvent[];
}

export interface HistoryStoreOptions {
  /** Milliseconds since the epoch; see `HistoryClock`. */
  nowMs: () => number;

  log: Log;
}

/**
 * A node's history in a directory: `events.jsonl`, which is read only on request; `incidents.jsonl`, where the last version of each
 * counts; and `coverage.json`, whose modification time says until when the agent ran. A damaged file costs only its content.
 */
export class HistoryStore implements AsyncDisposable {
  readonly #dir: string;
  readonly #options: HistoryStoreOptions;
  readonly #events: LineFile;
  readonly #incidentFile: LineFile;
  /** By subject, oldest first. */
  #incidents = new Map<string, StoredIncident[]>();
  #incidentBytes = 0;
  #coverage: Coverage = [];
  #saving = Promise.resolve();
  #hasGarbage = false;
  /** When this agent has loaded the files; undefined before. */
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

  /** Reads the files. Call it before anything is added. Returns the end of the previous agent; undefined if there was none. */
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
      const text = await readIfExists(this.#coveragePath);
      if (text === undefined) return undefined;
      const { periods, stoppedAtMs } = JSON.parse(text) as { periods: Coverage; stoppedAtMs?: number };
      if (![...periods, { fromMs: stoppedAtMs }].every((each) => isWellFormed(PeriodSchema, each))) {
        throw new Error("coverage.json is damaged");
      }
      const files = [this.#coveragePath, `${this.#dir}/events.jsonl`];
      const stats = await Promise.all(files.map((path) => Deno.stat(path).catch(ignoreMissing)));
      const aliveMs = stoppedAtMs ?? Math.max(...stats.map((stat) => stat?.mtime?.getTime() ?? 0));
      // The clock may have been set back.
      const untilMs = Math.min(aliveMs, this.#options.nowMs());
      const wasStopped = stoppedAtMs !== undefined;
      // The line with the end of an incident may be the one that was lost.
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
   * Follows a step of the clock by `stepMs`. Incidents that go on or may yet continue move with it, and so does what would lie in the
   * future. The rest keeps its time of day, because a clock is mostly set after a boot or a pause, and was right before.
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

  /** Records how well this node sees the cluster from a time on. */
  cover(fromMs: number, visibility: Visibility): void {
    this.#coverage = continued(this.#coverage, fromMs, visibility);
    this.#saveCoverage();
  }

  /** Records that the agent still runs. Also frees the memory of a large read, which an idle agent would keep. */
  touch(): void {
    if (this.#hasGarbage) collectGarbage();
    this.#hasGarbage = false;
    const now = new Date(this.#options.nowMs());
    // The file is missing if the disk was full.
    Deno.utime(this.#coveragePath, now, now).catch(() => this.#saveCoverage());
  }

  addEvent(event: StoredEvent): void {
    this.#events.append(lineOf(event));
  }

  /** Returns the events whose time `isWanted` accepts, oldest first. */
  async events(isWanted: (atMs: number) => boolean = () => true): Promise<StoredEvent[]> {
    return this.#parse(await this.#events.read((line) => isWanted((line as StoredEvent).atMs)));
  }

  /** Returns the incidents of a subject, or all. */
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
   * Fills the gaps in this history with that of another node, except its malformed entries. `self` is this node's name. Throws if the
   * files cannot be written.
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

  /** Writes what is left, and records that the agent was stopped on purpose. */
  async [Symbol.asyncDispose](): Promise<void> {
    const stoppedAtMs = this.#options.nowMs();
    await Promise.all([this.#events[Symbol.asyncDispose](), this.#incidentFile[Symbol.asyncDispose]()]);
    // Last, because it tells the next agent that no line is missing.
    this.#saveCoverage(stoppedAtMs);
    await this.#saving;
  }

  /** Moves the coverage from `fromMs` on, and the incidents that had not ended by then. */
  #shift(stepMs: number, fromMs: number): void {
    // The last sign of life before a boot was noted by a clock that had not lost any time yet.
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

  /** Reading the clock reveals a step, after which {@linkcode clockStepped} is called. */
  #noticeClockStep(): void {
    this.#options.nowMs();
  }

  #rewriteIncidents(): Promise<void> {
    return this.#incidentFile.edit({ isKept: () => false, added: () => this.incidents().map(lineOf) });
  }

  get #coveragePath(): string {
    return `${this.#dir}/coverage.json`;
  }

  #saveCoverage(stoppedAtMs?: number): void {
    const path = this.#coveragePath;
    this.#saving = this.#saving
      .then(() =>
        writeAtomically(path, JSON.stringify({ periods: this.#coverage, stoppedAtMs }), {
          draft: `${path}.new`,
        })
      )
      .catch((error) =>
        this.#options.log.warn("cannot write the history", { file: path, error: reasonOf(error) })
      );
  }

  #parse(lines: readonly object[]): StoredEvent[] {
    this.#hasGarbage ||= lines.length > MANY_ENTRIES;
    return lines.filter((line) => isWellFormed(StoredEventSchema, line)).map((line) =>
      create(StoredEventSchema, line)
    ).sort((a, b) => a.atMs - b.atMs);
  }

  #trim(events: readonly StoredEvent[]): string[] {
    return keptEvents(events, { maxBytes: MAX_EVENT_FILE_BYTES * KEPT, nowMs: this.#options.nowMs() });
  }

  /** Keeps those of the incidents that the bounds allow. Returns their lines. */
  #setIncidents(incidents: readonly StoredIncident[]): string[] {
    const kept = keptIncidents(incidents, this.#options.nowMs());
    const lines = kept.map(lineOf);
    this.#hasGarbage ||= kept.length > MANY_ENTRIES;
    this.#incidents = Map.groupBy(kept, ({ subject }) => subject);
    this.#incidentBytes = lines.reduce((sum, { length }) => sum + length, 0);
    return lines;
  }
}
