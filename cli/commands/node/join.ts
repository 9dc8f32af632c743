import { parseJoin } from "../../../agent/cluster/members/join_address.ts";
import {
  ClusterAdminService,
  type CreateJoinTokenResponse,
} from "../../../proto/gen/hypercore/v1/cluster_pb.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { connectApi } from "../../client/mod.ts";
import { UsageError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { printDone } from "../../output/done.ts";
import { formatTable, formatTime } from "../../output/mod.ts";

type Options = ClientOptions & { json?: true };

/**
 * Runs `hypercore node join ADDRESS…`. Makes the agent join a cluster through the members at these addresses.
 */
export async function join(given: readonly string[], options: Options, io: Io): Promise<void> {
  const addresses = given.flatMap((text) => {
    try {
      return parseJoin(text).map((each) => {
        if (each.key !== undefined || each.token !== undefined) {
          throw new Error("a running agent cannot take a key or join token; give only the address");
        }
        return each.address;
      });
    } catch (error) {
      throw new UsageError((error as Error).message, { cause: error });
    }
  });
  const api = connectApi(options, io);
  const { joined } = await api.client(ClusterAdminService).join({ addresses })
    .catch(api.failure(`Cannot join "${addresses.join(", ")}"`));
  await io.out(
    options.json ? `${JSON.stringify({ joined })}\n` : `joined ${joined} of ${addresses.length}\n`,
  );
}

/** Runs `hypercore node leave`. Makes the agent leave the cluster and stop; its containers keep running. */
export async function leave(options: Options, io: Io): Promise<void> {
  const api = connectApi(options, io);
  await api.client(ClusterAdminService).leave({}).catch(api.failure("Cannot leave the cluster"));
  await io.out(
    options.json
      ? `${JSON.stringify({ left: true })}\n`
      : "left the cluster; the agent exits, and its containers keep running\n",
  );
}

/** Runs `hypercore gossip force-leave NODE`. Removes a failed member. */
export async function forceLeave(node: string, options: Options & { prune?: true }, io: Io): Promise<void> {
  const api = connectApi(options, io);
  const request = { node, prune: options.prune === true };
  await api.client(ClusterAdminService).forceLeave(request).catch(api.failure(`Cannot make "${node}" leave`));
  await io.out(options.json ? `${JSON.stringify({ node })}\n` : `${node}\n`);
  await printDone(`Marked the node ${node} as having left the cluster.`, io, options);
}

/**
 * Runs `hypercore node join-token create`. Prints the command that installs the agent on a new node and joins
 * it to this cluster.
 */
export async function createJoinToken(
  options: Options & { ttl: number; uses: number },
  io: Io,
): Promise<void> {
  const api = connectApi(options, io);
  const request = { ttlMs: BigInt(options.ttl), uses: options.uses };
  const created = await api.client(ClusterAdminService).createJoinToken(request)
    .catch(api.failure("Cannot create a join token"));
  const { id } = created;
  const join = joinText(created);
  await io.out(
    options.json ? `${JSON.stringify({ id, join })}\n` : commandLine`hypercore install --join ${join}\n`,
  );
  await printDone("Created a join token. Run the command above as root on the new machine.", io, options);
}

/** Returns the value of `--join` for a new token. */
export function joinText({ token, addresses }: CreateJoinTokenResponse): string {
  return `${token}@${addresses.join(",")}`;
}

/** Runs `hypercore node join-token list`. */
export async function listJoinTokens(options: Options, io: Io): Promise<void> {
  const api = connectApi(options, io);
  const answer = await api.client(ClusterAdminService).listJoinTokens({})
    .catch(api.failure("Cannot list the join tokens"));
  const tokens = answer.tokens.map(({ id, uses, usedBy, expiresAtMs }) => ({
    id,
    uses,
    usedBy,
    expiresAt: formatTime(expiresAtMs),
  }));
  await io.out(
    options.json ? `${JSON.stringify(tokens, null, 2)}\n` : formatTable(
      ["ID", "USED", "EXPIRES"],
      tokens.map(({ id, uses, usedBy, expiresAt }) => [id, `${usedBy.length}/${uses}`, expiresAt]),
    ),
  );
}

/** Runs `hypercore node join-token remove ID`. */
export async function removeJoinToken(id: string, options: Options, io: Io): Promise<void> {
  const api = connectApi(options, io);
  await api.client(ClusterAdminService).removeJoinToken({ id })
    .catch(api.failure(`Cannot remove join token "${id}"`));
  await io.out(options.json ? `${JSON.stringify({ id })}\n` : `${id}\n`);
  await printDone(`Removed the join token ${id}.`, io, options);
}
