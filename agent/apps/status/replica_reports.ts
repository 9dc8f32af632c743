import type { ReportState } from "../../calls/report_state.ts";
import type { AppUrls } from "./app_states.ts";
import type { DataImages } from "../versions/data_images.ts";

/**
 * Returns the function that adds to a replica's state what the replica's node does not publish: that a restore
 * has stopped the replica, and that its URL is private.
 */
export function replicaReports(
  { dataImages, urls }: { dataImages: Pick<DataImages, "stopReason">; urls: Pick<AppUrls, "isPrivate"> },
): ReportState {
  return (state) => {
    const request = state.sourceRequest;
    if (request?.replica === undefined) return state;
    const { application, service } = request.replica;
    const reason = state.status === "stopped" ? dataImages.stopReason(application, service) : undefined;
    const isUrlPrivate = state.url !== "" &&
      urls.isPrivate(application, { name: service, template: request });
    if (reason === undefined && !isUrlPrivate) return state;
    return { ...state, isUrlPrivate, ...reason !== undefined && { reason, reasonCode: "" } };
  };
}
