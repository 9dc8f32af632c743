import type { ServiceImpl } from "@connectrpc/connect";
import {
  HistoryService,
  ListEventsRequestSchema,
  ListIncidentsRequestSchema,
  type StoredEvent,
  type StoredIncident,
} from "../../../proto/gen/hypercore/v1/history_pb.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { type ClientApi, clientApi } from "../../rpc/access.ts";
import { scopeOf } from "../../rpc/principal.ts";
import { all, rules, type Scope } from "../../rpc/scope.ts";
import type { AppStore } from "../../apps/store/app_store.ts";
import { MAX_EVENT_LEAD_MS, MAX_HISTORY_AGE_MS } from "./core/limits.ts";
import { isOfPredecessor } from "./core/observation.ts";
import { clusterEvent, eventsOf, incidentsOf, withoutReason } from "./core/past_events.ts";
import { describeAll } from "./core/sentences.ts";
import type { HistoryStore } from "./history_store.ts";
import type { NameOwners } from "../../trust/usage/owners.ts";

/**
 * Maximum number of incidents in a response. If there are more, the first ones are returned and the response
 * is marked as truncated.
 */
export const MAX_LISTED_INCIDENTS = 200;
/**
 * Maximum number of events in a response. If there are more, the newest are returned and the response is
 * marked as truncated.
 */
export const MAX_LISTED_EVENTS = 10_000;
/** Maximum number of names in a request for events. A request with more is rejected. */
export const MAX_EVENT_NAMES = 256;
const DEFAULT_INCIDENTS = 10, DEFAULT_EVENTS = 1_000;

type Store = Pick<HistoryStore, "coverage" | "events" | "incidents">;
type Apps = Pick<AppStore, "idsOf">;
type Sources = { apps: Apps; owners: Pick<NameOwners, "purgedAtMs"> };

/** Serves this node's history to clients. */
export function historyApi(store: Store, sources: Sources): ClientApi {
  const rule = { role: "read", scope: "any" } as const;
  return clientApi(HistoryService, {
    methods: historyService(store, sources),
    access: { listIncidents: rule, listEvents: rule },
    fields: [
      rules(ListIncidentsRequestSchema, all("free", "name limit")),
      rules(ListEventsRequestSchema, all("free", "names sinceMs untilMs limit")),
    ],
  });
}

function historyService(store: Store, { apps, owners }: Sources): ServiceImpl<typeof HistoryService> {
  return {
    listIncidents({ name, limit }, context) {
      const nowMs = Date.now();
      const visible = within(store.incidents(), { scope: scopeOf(context), owners });
      const found = describeAll(
        current(name === "" ? visible : incidentsOf(visible, name), { apps, nowMs }),
        nowMs,
      );
      const incidents = found.slice(0, Math.min(limit || DEFAULT_INCIDENTS, MAX_LISTED_INCIDENTS));
      const sinceMs = Math.max(store.coverage.at(0)?.fromMs ?? nowMs, nowMs - MAX_HISTORY_AGE_MS);
      return {
        incidents,
        truncated: found.length > incidents.length,
        recordedSinceMs: BigInt(Math.round(sinceMs)),
      };
    },
    async listEvents({ names, sinceMs, untilMs, limit }, context) {
      if (names.length > MAX_EVENT_NAMES) {
        const reason = `give at most ${MAX_EVENT_NAMES}`;
        throw cannot(`list the events of ${names.length} names`, "invalid", reason);
      }
      // Enforce the maximum age of events here, because old events are removed from the history file only
      // when it is full.
      const fromMs = Math.max(Number(sinceMs), Date.now() - MAX_HISTORY_AGE_MS);
      const toMs = Number(untilMs) || Date.now() + MAX_EVENT_LEAD_MS;
      const scope = scopeOf(context);
      const visible = within(
        await store.events((atMs) => atMs >= fromMs && atMs <= toMs),
        { scope, owners },
      );
      const found = names.length === 0 ? visible : eventsOf(visible, { names, incidents: store.incidents() });
      const events = found.slice(-Math.min(limit || DEFAULT_EVENTS, MAX_LISTED_EVENTS))
        .map((event) => clusterEvent(scope === undefined ? event : withoutReason(event)));
      return { events, truncated: found.length > events.length };
    },
  };
}

/**
 * Filters out incidents that are too old, and incidents of a removed application whose name has since been
 * reused.
 */
function current(
  incidents: StoredIncident[],
  { apps, nowMs }: { apps: Apps; nowMs: number },
): StoredIncident[] {
  const recent = incidents.filter(({ endedAtMs }) =>
    endedAtMs === 0 || endedAtMs > nowMs - MAX_HISTORY_AGE_MS
  );
  return [...Map.groupBy(recent, ({ subject }) => subject)].flatMap(([subject, own]) => {
    const ids = apps.idsOf(subject);
    return own.filter((each) => !isOfPredecessor(each, ids));
  });
}

/** Returns the entries about a scope's names, without those of a former owner of the name. */
function within<T extends StoredEvent | StoredIncident>(
  entries: T[],
  { scope, owners }: { scope?: Scope } & Pick<Sources, "owners">,
): T[] {
  if (scope === undefined) return entries;
  return entries.filter((entry: StoredEvent | StoredIncident) => {
    const [name] = entry.name.split("/");
    return scope.covers(name) &&
      ("atMs" in entry ? entry.atMs : entry.startedAtMs) > owners.purgedAtMs(name);
  });
}
