import "../workers/worker.ts";

// A proxy worker that crashes, or fails one connection unexpectedly, at a test's request.
self.addEventListener("message", (event) => {
  const { crash, fault } = (event as MessageEvent<{ crash?: boolean; fault?: boolean }>).data;
  if (crash) throw new Error("crash asked for by the test");
  if (fault) Promise.reject(new Error("fault asked for by the test"));
});
