import type { ServiceImpl } from "@connectrpc/connect";
import type { ClusterAdminService } from "../../proto/gen/hypercore/v1/cluster_pb.ts";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import type { SerfMember } from "../cluster/serf_member.ts";
import { joinTokenText } from "../members/join_token.ts";
import type { EnrolledNodes } from "../members/enrolled_nodes.ts";

/** Maximum validity of a join token, milliseconds. */
export const MAX_TOKEN_TTL_MS = 30 * 86_400_000;
/** Maximum number of nodes that can join with one join token. */
export const MAX_TOKEN_USES = 1_000;

/** Methods of the admin service for join tokens. */
type JoinTokenMethods = Pick<
  ServiceImpl<typeof ClusterAdminService>,
  "createJoinToken" | "listJoinTokens" | "removeJoinToken"
>;

/** Returns the methods with which operators create, list and remove join tokens. */
export function joinTokenMethods(
  { enrolled, membership }: { enrolled: EnrolledNodes; membership: Pick<SerfMember, "self"> },
): JoinTokenMethods {
  return {
    async createJoinToken({ ttlMs, uses }) {
      if (ttlMs < 1n || ttlMs > MAX_TOKEN_TTL_MS || uses < 1 || uses > MAX_TOKEN_USES) {
        const limits = `${MAX_TOKEN_TTL_MS} ms and ${MAX_TOKEN_USES} uses`;
        throw new RuntimeError(
          "invalid",
          `Cannot create a join token: it is valid for 1 ms and 1 use to ${limits}`,
        );
      }
      const token = await enrolled.createToken({ ttlMs: Number(ttlMs), uses });
      const { host, port } = membership.self.address;
      return {
        id: token.id,
        token: joinTokenText(token),
        address: host.includes(":") ? `[${host}]:${port}` : `${host}:${port}`,
      };
    },
    listJoinTokens: () => ({ tokens: enrolled.tokens() }),
    async removeJoinToken({ id }) {
      await enrolled.removeToken(id);
      return {};
    },
  };
}
