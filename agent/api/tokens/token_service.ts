import type { ServiceImpl } from "@connectrpc/connect";
import type { TokenService } from "../../../proto/gen/hypercore/v1/token_pb.ts";
import { clientName } from "../../rpc/principal.ts";
import type { ApiKey } from "../tls/api_key.ts";
import type { ApiTokens } from "./mod.ts";

/** Returns the service that creates, lists and removes API tokens. */
export function tokenService(
  tokens: Pick<ApiTokens, "create" | "list" | "remove">,
  key: Pick<ApiKey, "pin" | "replace">,
): ServiceImpl<typeof TokenService> {
  return {
    async create(request, context) {
      const createdBy = clientName(context) ?? "";
      const pin = await key.pin();
      return { token: await tokens.create({ ...request, ttlMs: Number(request.ttlMs), createdBy, pin }) };
    },
    list: () => ({ tokens: tokens.list() }),
    async remove({ name }) {
      await tokens.remove(name);
      return {};
    },
    async replaceKey() {
      await key.replace();
      return { pin: await key.pin() };
    },
  };
}
