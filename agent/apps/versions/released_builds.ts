import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { parseReference } from "../../../runtime/image/reference.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { ownerOfImage } from "../../storage/images/built_images.ts";
import { lastComplete } from "../core/partial_revision.ts";
import type { AppRecords } from "../store/records.ts";

/**
 * Returns the digest that the name of a build stands for in a schedule: the one that its application serves.
 * Returns undefined for another image, or a name with a digest. Throws `precondition` if no released build serves.
 */
export function releasedDigest(
  { imageRef }: Pick<VmSpawnRequest, "imageRef">,
  store: Pick<AppRecords, "rollout" | "revisions">,
): string | undefined {
  const reference = parseReference(imageRef);
  const application = reference.digest === undefined ? ownerOfImage(reference) : undefined;
  if (application === undefined) return undefined;
  const digestsIn = (key: string) =>
    store.revisions.get(application, key)?.services.map(({ service }) => service.template)
      .filter((each) => parseReference(each.imageRef).name === reference.name)
      .flatMap(({ imageDigest }) => imageDigest || []) ?? [];
  const serving = store.rollout(application)?.value.serving ?? "";
  // After a failed update, some services can stay on a build that was never released.
  const released = digestsIn(lastComplete(serving, store.revisions.get(application, serving)));
  const digest = digestsIn(serving).find((each) => released.includes(each));
  if (digest !== undefined) return digest;
  const reason = `application "${application}" serves no released version of it; deploy the application`;
  throw cannot(`run the build "${imageRef}"`, "precondition", reason);
}
