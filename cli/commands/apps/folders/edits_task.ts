import { AppService } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { apiError } from "../../../client/mod.ts";
import { formatLines } from "../../../output/mod.ts";
import type { Deployment, DeployTask } from "../deployment.ts";

/** Returns the task that makes sent edits a part of the revision, and has them undone if it gets none. `sendEdits` fills its request. */
export function editsTask({ project, api, io }: Deployment): DeployTask {
  const request = { folderVersions: {} };
  return {
    request,
    async undo() {
      if (!Object.values(request.folderVersions).some(Boolean)) return;
      try {
        const { notes } = await api.client(AppService).cancelEdits({
          application: project.application.name,
          ...request,
        });
        await io.err(formatLines(notes));
      } catch (error) {
        const { message } = apiError("Cannot undo the deploy yet", api, error);
        await io.err(
          formatLines([
            `warning: ${message}; the cluster will undo the sent edits unless the rollout succeeds`,
          ]),
        );
      }
    },
  };
}
