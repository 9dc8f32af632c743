/**
 * Previews: what an action will do, with its warnings and questions. The agent words them, so that the CLI and
 * the dashboard show the same sentences.
 */

import { MountChoiceSchema } from "../../../proto/gen/hypercore/v1/origin_pb.ts";
import {
  PreviewMoveRequestSchema,
  PreviewService,
  PreviewWorkloadRequestSchema,
} from "../../../proto/gen/hypercore/v1/preview_pb.ts";
import { type AccessRule, type ClientApi, clientApi, OWN_DATA } from "../../rpc/access.ts";
import { type FieldRules, ownWorkload, rules } from "../../rpc/scope.ts";
import { appPreviews, type AppPreviewsOptions } from "./app_previews.ts";
import { workloadPreviews, type WorkloadPreviewsOptions } from "./workload_previews.ts";

const OPERATE: AccessRule = { role: "operate", scope: "request" };

/**
 * Returns the API of the previews. A preview needs the same rights as its action. `appFields` has the rules for
 * the requests of `AppService`.
 */
export function previewApi(
  options: AppPreviewsOptions & WorkloadPreviewsOptions & { appFields: FieldRules },
): ClientApi {
  const messages = [...PreviewService.methods.map(({ input }) => input), MountChoiceSchema];
  return clientApi(PreviewService, {
    methods: { ...appPreviews(options), ...workloadPreviews(options) },
    access: {
      scale: OPERATE,
      rollback: OPERATE,
      start: OPERATE,
      stop: OPERATE,
      restart: OPERATE,
      remove: OPERATE,
      backup: { ...OPERATE, ...OWN_DATA },
      restore: { ...OPERATE, ...OWN_DATA },
      restartWorkload: OPERATE,
      removeWorkload: OPERATE,
      move: OPERATE,
      cordon: { role: "admin" },
      drain: { role: "admin" },
    },
    fields: [
      ...options.appFields.filter(({ typeName }) => messages.some((each) => each.typeName === typeName)),
      rules(PreviewWorkloadRequestSchema, { id: ownWorkload }),
      rules(PreviewMoveRequestSchema, { id: ownWorkload, to: "free" }),
    ],
  });
}
