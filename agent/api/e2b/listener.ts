import { Mutex } from "async-mutex";
import { onFailure } from "../../../runtime/lib/log.ts";
import { isSameSecret } from "../../../runtime/lib/same_secret.ts";
import { PROXY_KEY_HEADER } from "../../proxy/e2b/admission.ts";
import type { E2bEndpoint } from "../../sandboxes/previews/api_route.ts";
import type { NodeContext } from "../../subsystem.ts";
import { listenHttp } from "../http/server.ts";
import type { ApiListener } from "../listener.ts";

type App = Parameters<typeof listenHttp>[0];

/** Serves `app` to this node's proxy, and to nobody else, while the setting `e2b-hosts` has `api`. */
export async function listenForE2b(
  { settings, log }: NodeContext,
  { app, endpoint: { address, proxyKey } }: { app: App; endpoint: E2bEndpoint },
): Promise<AsyncDisposable> {
  const fetch: App["fetch"] = (request, bindings) =>
    isSameSecret(request.headers.get(PROXY_KEY_HEADER) ?? "", proxyKey)
      ? app.fetch(request, { ...bindings, host: request.headers.get("x-real-ip") ?? "" })
      : Response.json({ code: 403, message: "only the node's proxy may use this port" }, { status: 403 });
  const guest = { app: { fetch }, takes: () => true };
  const changing = new Mutex();
  let listener: ApiListener | undefined;
  const setOpen = (isOpen = false) =>
    changing.runExclusive(async () => {
      if (!isOpen) await listener?.[Symbol.asyncDispose]();
      listener = isOpen ? listener ?? await listenHttp({ fetch }, { address, guest, log }) : undefined;
    });
  const follow = () => setOpen(settings.current.e2bHosts?.includes("api"));
  const stopFollowing = settings.listen(follow);
  await follow().catch(onFailure(log).error("cannot serve E2B's calls to the proxy"));
  return {
    [Symbol.asyncDispose]() {
      stopFollowing();
      return setOpen(false);
    },
  };
}
