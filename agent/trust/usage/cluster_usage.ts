import type { Client } from "@connectrpc/connect";
import type {
  GetUsageRequest,
  Usage,
  UsageCopyService,
  UsageDay,
  UsageGap,
} from "../../../proto/gen/hypercore/v1/usage_pb.ts";
import { nextTurn } from "../../../runtime/lib/async.ts";
import { cannot, reasonOf } from "../../../runtime/lib/errors.ts";
import { compareTexts } from "../../../runtime/lib/text.ts";
import { askNodes, type KnownNode } from "../../rpc/ask_nodes.ts";
import type { Scope } from "../../rpc/scope.ts";
import { scopesOverlap } from "../../spec/scope_names.ts";
import { isNewer } from "./copies.ts";
import { ExcessNames } from "./excess_names.ts";
import { gapsOf, gapWithin, type ReportedNode } from "./gaps.ts";
import type { NameList } from "./node_names.ts";
import type { NameOwners } from "./owners.ts";
import { DAY_MS, HOUR_MS, peekUsage, RETENTION_MS, startOf, type UsageBody } from "./record.ts";
import { dayKey } from "./store.ts";
import { type Period, UsageTotals } from "./totals.ts";

/** Timeout for reading the sums that one node stores, in milliseconds. */
const READ_MS = 300_000;
/** The latest time that a request may name: the end of the year 9999, in milliseconds since the epoch. */
const MAX_TIME_MS = Date.UTC(10_000, 0);
const RECOVERED = "the cluster was recovered from an offsite backup, which contains no usage";
/** Matches a name, or a pattern such as `acme-*`. */
const NAME = /^[A-Za-z0-9][\w.-]{0,127}(-\*)?$/;

export interface ClusterUsageOptions {
  core: { nodes(): readonly KnownNode[] };
  /** Returns the members and former members. `endedMs` is when a node was revoked or removed. */
  members(): readonly Pick<ReportedNode, "id" | "name" | "endedMs">[];
  /** Returns a client for the sums that a node stores, also for this node. */
  client(nodeId: string): Pick<Client<typeof UsageCopyService>, "listDays" | "read">;
  owners: Pick<NameOwners, "ofScope" | "patternOf" | "recoveredAtMs">;
  namesOn(nodeId: string): NameList | undefined;
  nowMs: () => number;
}

export type UsageQuery = Pick<GetUsageRequest, "name" | "sinceMs" | "untilMs">;

/** Who reads usage. */
export interface UsageReader {
  /** With a scope, only the records of the present owners of its names are read. */
  scope?: Pick<Scope, "name" | "covers">;
  signal: AbortSignal;
}

/** Some records of one node. `identity` is as in `UsagePart`. */
export interface NodeRecords {
  nodeId: string;
  identity: string;
  records: { line: string; body: UsageBody }[];
}

/** Reads the signed sums of all nodes, from each node itself or else from the newest copy. */
export class ClusterUsage {
  readonly #options: ClusterUsageOptions;

  constructor(options: ClusterUsageOptions) {
    this.#options = options;
  }

  /** Returns the fields of `GetUsageResponse`. Throws like {@linkcode read}. */
  async totals(
    query: UsageQuery,
    reader: UsageReader,
  ): Promise<Period & { usage: Usage[]; gaps: UsageGap[] }> {
    const { period, lost } = this.#periodOf(query);
    const totals = new UsageTotals(period);
    const { gaps } = await this.#read(
      { name: query.name, period, lost },
      { ...reader, onRecords: ({ records }) => records.forEach(({ body }) => totals.add(body)) },
    );
    return { ...period, usage: totals.list(), gaps };
  }

  /**
   * Passes each record of the days that the period touches to `onRecords` once, and returns the rounded period
   * and its gaps. Throws `invalid` for a bad query, and `unavailable` if a node fails while it sends records.
   */
  async read(
    query: UsageQuery,
    reader: UsageReader & { onRecords(records: NodeRecords): void | Promise<void> },
  ): Promise<{ period: Period; gaps: UsageGap[] }> {
    return await this.#read({ name: query.name, ...this.#periodOf(query) }, reader);
  }

  /** Returns the part of a query's period for which usage is kept, and the gaps of the whole cluster. */
  #periodOf(query: UsageQuery): { period: Period; lost: UsageGap[] } {
    const { owners: { recoveredAtMs }, nowMs } = this.#options;
    const oldestMs = startOf(nowMs() - RETENTION_MS, HOUR_MS);
    const asked = hoursOf(query, { nowMs: nowMs(), oldestMs });
    const period = { ...asked, sinceMs: Math.max(asked.sinceMs, oldestMs) };
    const lost = [
      ...gapWithin(asked, { sinceMs: 0, untilMs: oldestMs, reason: "usage is kept for 90 days" }),
      ...gapWithin(period, { sinceMs: 0, untilMs: recoveredAtMs, reason: RECOVERED }),
    ];
    return { period, lost };
  }

  async #read(
    { name, period, lost }: { name: string; period: Period; lost: UsageGap[] },
    { scope, signal, onRecords }: Parameters<ClusterUsage["read"]>[1],
  ): Promise<{ period: Period; gaps: UsageGap[] }> {
    const { client, owners, nowMs } = this.#options;
    if (name !== "" && !NAME.test(name)) {
      const reason =
        'it is not the name of an application or of a single workload, or a pattern such as "shop-*"';
      throw cannot(`show the usage of "${name.slice(0, 128)}"`, "invalid", reason);
    }
    const { sources, nodes } = await this.#survey(signal);
    const wanted = sources.filter(({ day }) =>
      day.dayMs + DAY_MS > period.sinceMs && day.dayMs < period.untilMs
    )
      .sort((a, b) => a.day.dayMs - b.day.dayMs);
    const subject = name || scope?.name;
    const ownedSinceMs = scope ? owners.ofScope(scope.name) : () => 0;
    const isVisible = (body: UsageBody) =>
      (scope?.covers(body.name) ?? true) && body.owned_since_ms >= ownedSinceMs(body.name);
    const excess = new ExcessNames(subject, owners);
    for (const [holder, held] of Map.groupBy(wanted, ({ holder }) => holder)) {
      const request = {
        days: held.map(({ day }) => day),
        names: excess.namesToRead,
        acceptsSupplements: true,
      };
      for await (const part of client(holder.id).read(request, { signal, timeoutMs: READ_MS })) {
        const records = part.records.map((line) => ({ line, body: bodyOf(line, { holder, day: part.day! }) }))
          .filter(({ body }) => !excess.takes(body, part.day!) && isVisible(body));
        if (records.length > 0) {
          await onRecords({ nodeId: part.day!.nodeId, identity: part.identity, records });
        }
        await nextTurn();
        signal.throwIfAborted();
      }
    }
    // A gap that ended before a purge concerns the former owner, unless the clock was ahead at the purge.
    const concerns = subject === undefined
      ? undefined
      : (listed: string, gap: UsageGap) =>
        scopesOverlap(subject, listed) &&
        (ownedSinceMs(listed) < gap.untilMs || ownedSinceMs(listed) > nowMs());
    const missing = nodes.flatMap((node) => gapsOf(node, { period, nowMs: nowMs(), concerns }));
    return { period, gaps: [...lost, ...missing, ...excess.gaps(period)] };
  }

  /** Asks all live nodes which days they store, and chooses one source for each node and day. */
  async #survey(signal: AbortSignal): Promise<{ sources: Source[]; nodes: ReportedNode[] }> {
    const { core, members, client, namesOn } = this.#options;
    const sources = new Map<string, Source>();
    const problems = new Map<string, string>();
    const versions = new Map<string, UsageDay[]>();
    const isOwn = ({ day, holder }: Source) => day.nodeId === holder.id;
    await askNodes(core, {
      signal,
      async ask(holder) {
        const { days, problem } = await client(holder.id).listDays({ refresh: true }, { signal })
          .catch((error) => ({ days: [], problem: reasonOf(error) }));
        problems.set(holder.id, problem);
        for (const day of days) {
          versions.getOrInsert(day.nodeId, []).push(day);
          const known = sources.get(dayKey(day));
          if (known === undefined || isOwn({ day, holder }) || !isOwn(known) && isNewer(day, known.day)) {
            sources.set(dayKey(day), { day, holder });
          }
        }
      },
    });
    signal.throwIfAborted();
    const days = Map.groupBy(Array.from(sources.values(), ({ day }) => day), ({ nodeId }) => nodeId);
    const known = new Map<string, Pick<ReportedNode, "id" | "name" | "endedMs">>([
      ...Array.from(days, ([id, [{ nodeName }]]) => ({ id, name: nodeName })),
      ...core.nodes().filter(({ kind }) => kind === "hypercore").map(({ id, name }) => ({ id, name })),
      ...members(),
    ].map((node) => [node.id, node]));
    const nodes = Array.from(known.values(), (node) => {
      const absence = node.endedMs === undefined
        ? "it is unreachable"
        : "it left without sending its last sums";
      return {
        ...node,
        days: days.get(node.id) ?? [],
        versions: versions.get(node.id),
        list: namesOn(node.id),
        problem: (problems.get(node.id) ?? absence) || undefined,
      };
    });
    return { sources: [...sources.values()], nodes: nodes.sort((a, b) => compareTexts(a.name, b.name)) };
  }
}

/** A day, and the node from which it is read. */
interface Source {
  day: UsageDay;
  holder: KnownNode;
}

function bodyOf(line: string, { day, holder }: Source): UsageBody {
  const body = peekUsage(line);
  if (body !== undefined) return body;
  const remedy = `delete "usage/${dayKey(day)}.jsonl" in its data directory, and restart its agent`;
  throw cannot(`read usage from node "${holder.name}"`, "failed", `a file is damaged; ${remedy}`);
}

/**
 * Rounds both ends of a query's period down to an hour, so that adjacent periods share no hour. A period without
 * an end includes the current hour.
 */
function hoursOf(
  { sinceMs, untilMs }: UsageQuery,
  { nowMs, oldestMs }: { nowMs: number; oldestMs: number },
): Period {
  const refusal = (reason: string) => cannot("show usage", "invalid", reason);
  if (![sinceMs, untilMs].every((ms) => ms >= 0 && ms <= MAX_TIME_MS)) {
    throw refusal("since_ms and until_ms must be times in milliseconds since 1970");
  }
  if (sinceMs >= (untilMs || nowMs + 1)) throw refusal("the period must start before it ends");
  const endMs = startOf(untilMs || nowMs + HOUR_MS, HOUR_MS);
  if (endMs <= oldestMs) {
    throw refusal("the period ended more than 90 days ago, and usage is kept for 90 days");
  }
  const end = new Date(endMs - 1);
  return {
    sinceMs: startOf(sinceMs || Date.UTC(end.getUTCFullYear(), end.getUTCMonth()), HOUR_MS),
    untilMs: endMs,
  };
}
