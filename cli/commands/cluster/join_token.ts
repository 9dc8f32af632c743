import { ClusterAdminService } from "../../../proto/gen/hypercore/v1/cluster_pb.ts";
import { apiError, CALL_TIMEOUT_MS, connectApi } from "../../client/mod.ts";
import { exitCode } from "../../exit.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { formatTable } from "../../output/mod.ts";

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
