import type { ShowTokenResponse } from "../../../proto/gen/hypercore/v1/token_pb.ts";

/** Name of an API method, such as "AppService/Scale". */
export type MethodName = `${string}Service/${string}`;

/** What the token of this page's session may do and see, according to the agent. */
class Caller {
  /** The names to which the token is limited, such as "shop-*". Empty if the token sees the whole cluster. */
  scope = "";
  #methods: ReadonlySet<string> = new Set();

  update({ token, methods }: ShowTokenResponse): void {
    this.scope = token?.scope ?? "";
    this.#methods = new Set(methods);
  }

  may(method: MethodName): boolean {
    return this.#methods.has(method);
  }
}

export const caller: Caller = new Caller();
