import "../../../agent/proxy/workers/worker.ts";
import { collectGarbage, MEMORY_CHANNEL } from "./collect_garbage.ts";

// A proxy worker that collects its garbage on request and reports the remaining memory.
const channel = new BroadcastChannel(MEMORY_CHANNEL);
channel.onmessage = async ({ data }) => {
  if (data === "collect") channel.postMessage(await collectGarbage());
};
