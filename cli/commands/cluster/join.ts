import { parseJoin } from "../../../agent/cluster/join_address.ts";
import { ClusterAdminService } from "../../../proto/gen/hypercore/v1/cluster_pb.ts";
import { apiError, CALL_TIMEOUT_MS, connectApi } from "../../client/mod.ts";
import { exitCode, UsageError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { formatTable } from "../../output/mod.ts";

type Options = ClientOptions & { json?: true };

/** Runs `hypercore join ADDRESS…`. Makes the agent join a cluster through the members at these addresses. */
export async function join(given: readonly string[], options: Options, io: Io): Promise<number> {
  const addresses = given.flatMap((text) => {
    try {
      return parseJoin(text).map((each) => {
        if (each.key !== undefined || each.token !== undefined) {
          throw new Error("a running agent has its key; leave it out");
        }
        return each.address;
      });
    } catch (error) {
      throw new UsageError((error as Error).message, { cause: error });
    }
  });
  const api = connectApi(options, io);
  const { joined } = await api.client(ClusterAdminService).join({ addresses }, { timeoutMs: CALL_TIMEOUT_MS })
    .catch((error) => {
      throw apiError(`Cannot join "${addresses.join(", ")}"`, api, error);
    });
  await io.out(
    options.json ? `${JSON.stringify({ joined })}\n` : `joined ${joined} of ${addresses.length}\n`,
  );
  return exitCode.ok;
}

/** Runs `hypercore leave`. Makes the agent leave the cluster and stop; its containers keep running. */
export async function leave(options: Options, io: Io): Promise<number> {
  const api = connectApi(options, io);
  await api.client(ClusterAdminService).leave({}, { timeoutMs: CALL_TIMEOUT_MS }).catch((error) => {
    throw apiError("Cannot leave the cluster", api, error);
  });
  await io.out(
    options.json ? `${JSON.stringify({ left: true })}\n` : "left; the agent ends, its containers run on\n",
  );
  return exitCode.ok;
}

/** Runs `hypercore force-leave NODE`. Removes a failed member. */
export async function forceLeave(node: string, options: Options & { prune?: true }, io: Io): Promise<number> {
  const api = connectApi(options, io);
  const request = { node, prune: options.prune === true };
  await api.client(ClusterAdminService).forceLeave(request, { timeoutMs: CALL_TIMEOUT_MS }).catch((error) => {
    throw apiError(`Cannot make "${node}" leave`, api, error);
  });
  await io.out(options.json ? `${JSON.stringify({ node })}\n` : `${node}\n`);
  return exitCode.ok;
}

type Options = ClientOptions & { json?: true };

/** Runs `hypercore join-token create`. Prints the command that installs the agent on a new node and joins it to this cluster. */
export async function createJoinToken(
  options: Options & { ttl: number; uses: number },
  io: Io,
): Promise<number> {
  const api = connectApi(options, io);
  const request = { ttlMs: BigInt(options.ttl), uses: options.uses };
  const { id, token, address } = await api.client(ClusterAdminService).createJoinToken(request, {
    timeoutMs: CALL_TIMEOUT_MS,
  })
    .catch((error) => {
      throw apiError("Cannot create a join token", api, error);
    });
  const join = `${token}@${address}`;
  await io.out(options.json ? `${JSON.stringify({ id, join })}\n` : `hypercore install --join ${join}\n`);
  return exitCode.ok;
}

/** Runs `hypercore join-token list`. */
export async function listJoinTokens(options: Options, io: Io): Promise<number> {
  const api = connectApi(options, io);
  const answer = await api.client(ClusterAdminService).listJoinTokens({}, { timeoutMs: CALL_TIMEOUT_MS })
    .catch((error) => {
      throw apiError("Cannot list the join tokens", api, error);
    });
  const tokens = answer.tokens.map(({ id, uses, usedBy, expiresAtMs }) => ({
    id,
    uses,
    usedBy,
    expiresAt: new Date(Number(expiresAtMs)).toISOString(),
  }));
  await io.out(
    options.json ? `${JSON.stringify(tokens, null, 2)}\n` : formatTable(
      ["ID", "USED", "EXPIRES"],
      tokens.map(({ id, uses, usedBy, expiresAt }) => [id, `${usedBy.length}/${uses}`, expiresAt]),
    ),
  );
  return exitCode.ok;
}

/** Runs `hypercore join-token remove ID`. */
export async function removeJoinToken(id: string, options: Options, io: Io): Promise<number> {
  const api = connectApi(options, io);
  await api.client(ClusterAdminService).removeJoinToken({ id }, { timeoutMs: CALL_TIMEOUT_MS }).catch(
    (error) => {
      throw apiError(`Cannot remove join token "${id}"`, api, error);
    },
  );
  await io.out(options.json ? `${JSON.stringify({ id })}\n` : `${id}\n`);
  return exitCode.ok;
}
