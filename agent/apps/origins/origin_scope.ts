import * as origin from "../../../proto/gen/hypercore/v1/origin_pb.ts";
import { all, denied, type FieldRules, ownApplication, rules } from "../../rpc/scope.ts";

/**
 * Field rules for tokens with a scope. Such tokens may copy only directories of their own projects into
 * volumes.
 */
export const ORIGIN_FIELDS: FieldRules = [
  rules(origin.CopyRequestSchema, { application: ownApplication, sources: "nested" }),
  rules(origin.MountSourcesSchema, {
    ...all("nested", "localMounts copies choices"),
    copyId: "free",
    ...all("refused", "declared abandonsMove stoppedServices"),
  }),
  rules(origin.VolumeOriginSchema, {
    volume: ({ volume }, scope) => scope.requireResource("volume", volume),
    kind({ kind, volume }) {
      if (kind !== "project") {
        throw denied("fill volume", volume, "only directories of the project can be copied");
      }
    },
    ...all("free", "path digest"),
    ...all("refused", "dockerVolume isIncomplete isShared"),
  }),
  rules(origin.LocalMountSchema, all("free", "service target path")),
  rules(origin.MountChoiceSchema, all("free", "service target keeps replaced")),
];
