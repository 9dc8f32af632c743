import { type AuditEntry, AuditService } from "../../../proto/gen/hypercore/v1/audit_pb.ts";
import { connectApi } from "../../client/mod.ts";
import { exitCode } from "../../exit.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { formatTable, formatTime, printable } from "../../output/mod.ts";

/**
 * Runs `hypercore audit`. Prints the audit log of all nodes, or of one node with `--node`. With `--json`, prints one object per
 * line.
 */
export async function audit(
  options: ClientOptions & { node?: string; since?: number; tail?: number; json?: true },
  io: Io,
): Promise<number> {
  const api = connectApi(options, io);
  const request = {
    node: options.node,
    sinceMs: BigInt(options.since === undefined ? 0 : Date.now() - options.since),
    limit: options.tail,
  };
  const answer = await api.client(AuditService).read(request).catch(api.failure("Cannot read the audit log"));
  const entries = answer.entries.map(entryJson);
  if (options.json) await io.out(entries.map((entry) => `${JSON.stringify(entry)}\n`).join(""));
  else {
    await io.out(formatTable(
      ["AT", "NODE", "WHO", "FROM", "CALL", "OBJECT", "RESULT"],
      entries.map(({ at, node, who, via, from, call, object = "", result, count }) => [
        at,
        node,
        who,
        via === undefined ? from : `${from} (${via})`,
        call,
        object,
        count === undefined ? result : `${result} (${count} times)`,
      ]),
    ));
  }
  if (answer.truncated) await io.err("hypercore: there are older entries; --tail shows more\n");
  const missing = Object.entries(answer.missing);
  for (const [node, reason] of missing) {
    await io.err(
      `hypercore: the entries of node ${printable(node)} could not be read: ${printable(reason)}\n`,
    );
  }
  // An absent node fails the command only if its entries were all that was asked for.
  return missing.length === 0 || options.node === undefined ? exitCode.ok : exitCode.failed;
}

function entryJson({ atMs, node, who, via, from, call, object, result, signed, count }: AuditEntry) {
  return {
    at: formatTime(atMs),
    node,
    who,
    via: via || undefined,
    from,
    call,
    object: object || undefined,
    result,
    signed: signed || undefined,
    count: count > 1 ? count : undefined,
  };
}
