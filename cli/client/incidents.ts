import { HistoryService, type ListIncidentsResponse } from "../../proto/gen/hypercore/v1/history_pb.ts";
import type { Api } from "./mod.ts";

/** Returns the latest incidents of an application, service or workload. */
export async function readIncidents(
  api: Api,
  request: { name: string; limit: number },
): Promise<ListIncidentsResponse> {
  return await api.client(HistoryService).listIncidents(request)
    .catch(api.failure(`Cannot read the incidents of "${request.name}"`));
}
