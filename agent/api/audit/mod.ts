/**
 * The audit log: who has changed what, through which node, and who was refused.
 * Each node records the calls that it receives (record_calls.ts) in its own file (audit_log.ts).
 * This file has the service that reads the entries of all nodes.
 */

import { create } from "@bufbuild/protobuf";
import type { ServiceImpl } from "@connectrpc/connect";
import {
  type AuditEntry,
  AuditEntrySchema,
  AuditService,
  type ReadAuditRequest,
  type ReadAuditResponse,
  ReadAuditResponseSchema,
} from "../../../proto/gen/hypercore/v1/audit_pb.ts";
import type { ClusterView } from "../../cluster/state/cluster_view.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { PeerNetwork } from "../../cluster/peer/mod.ts";
import { clientApi, peerApi } from "../../rpc/access.ts";
import { askNodes } from "../../rpc/ask_nodes.ts";
import type { Feature } from "../../rpc/mod.ts";
import type { AuditLog } from "./audit_log.ts";

/** Maximum number of audit log entries in a response. Beyond it, only the newest are returned. */
export const MAX_AUDIT_ENTRIES = 5_000;
/** Number of audit log entries in a response if the client sets no limit. */
const DEFAULT_ENTRIES = 1_000;

type Audits = ServiceImpl<typeof AuditService>;

/**
 * Serves the audit log to administrators, and to other nodes that merge the logs of the whole cluster for an
 * administrator.
 */
export function serveAudit({ nodeName, audit, core, view, network }: ClusterAuditOptions): Feature {
  return {
    clientApis: [clientApi(AuditService, {
      methods: clusterAudit({ nodeName, audit, core, view, network }),
      access: { read: { role: "admin" } },
    })],
    peerApis: [peerApi(AuditService, { methods: localAudit({ nodeName, audit }) })],
  };
}

export interface LocalAuditOptions {
  nodeName: string;
  audit: Pick<AuditLog, "read">;
}

/** Returns the audit service for calls from other nodes. It reads only this node's entries. */
export function localAudit({ nodeName, audit }: LocalAuditOptions): Audits {
  return {
    async read({ sinceMs, limit }) {
      // Read one more entry than requested, to detect whether the response is truncated.
      const found = await audit.read({ sinceMs: Number(sinceMs), limit: limitOf(limit) + 1 });
      const entries = found.slice(-limitOf(limit)).map(({ atMs, ...entry }) =>
        create(AuditEntrySchema, { ...entry, atMs: BigInt(atMs), node: nodeName, count: entry.count ?? 1 })
      );
      return create(ReadAuditResponseSchema, { entries, truncated: found.length > entries.length });
    },
  };
}

export interface ClusterAuditOptions extends LocalAuditOptions {
  core: Pick<ClusterCore, "nodes">;
  view: Pick<ClusterView, "node" | "nodeName">;
  network: Pick<PeerNetwork, "client">;
}

/** Returns the audit service for clients. It merges the entries of all nodes. */
export function clusterAudit(options: ClusterAuditOptions): Audits {
  const { nodeName, audit, core, view, network } = options;
  const local = localAudit({ nodeName, audit });
  return {
    async read(request, context) {
      const nodes = request.node === "" ? core.nodes() : [view.node(request.node)];
      const response = create(ReadAuditResponseSchema);
      const { $typeName: _, node: _node, ...same } = request;
      response.missing = await askNodes(core, {
        isWanted: ({ id }) => nodes.some((node) => node.id === id),
        async ask({ id, isSelf }) {
          const answer = isSelf
            ? await local.read(request, context)
            : await network.client(AuditService, id).read(same, { signal: context.signal });
          merge(response, answer as ReadAuditResponse, request);
        },
        signal: context.signal,
      });
      for (const { name, life, kind } of nodes) {
        if (kind === "hypercore" && life === "failed") response.missing[name] = "it is unreachable";
        else if (request.node !== "" && kind !== "hypercore") response.missing[name] = "it has no audit log";
      }
      return { ...response, entries: response.entries.map((entry) => withNames(entry, view)) };
    },
  };
}

function limitOf(limit: number): number {
  return Math.min(limit || DEFAULT_ENTRIES, MAX_AUDIT_ENTRIES);
}

/** Merges the entries of a node into `all` in chronological order, and keeps the newest up to the limit. */
function merge(all: ReadAuditResponse, more: ReadAuditResponse, { limit }: ReadAuditRequest): void {
  const entries = [...all.entries, ...more.entries].sort((a, b) => Number(a.atMs - b.atMs));
  all.entries = entries.slice(-limitOf(limit));
  all.truncated ||= more.truncated || entries.length > all.entries.length;
}

/** Replaces the node ids in an entry by node names, if they are known. */
function withNames(entry: AuditEntry, view: Pick<ClusterView, "nodeName">): AuditEntry {
  const own = /^node\/(.+)$/.exec(entry.who)?.[1];
  const who = own === undefined ? entry.who : `node/${view.nodeName(own)}`;
  return { ...entry, who, via: entry.via === "" ? "" : view.nodeName(entry.via) };
}
