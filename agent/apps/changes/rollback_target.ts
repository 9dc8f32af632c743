import type { AppRevision } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { isPartial, numberOf } from "../../cluster/core/revision_key.ts";
import type { AppStore } from "../store/app_store.ts";
import { MAX_REVISIONS } from "../core/limits.ts";
import { earlierRevision } from "../core/plan.ts";
import type { Current } from "./current.ts";
import { cannot } from "../../../runtime/lib/errors.ts";

/**
 * Returns the revision to roll back to: revision `number`, or the result of {@linkcode earlierRevision} if
 * `number` is 0.
 */
export function rollbackTarget(
  { key: desired, rollout }: Current,
  { store, name, number, action }: { store: AppStore; name: string; number: number; action: string },
): AppRevision {
  const revisions = store.revisions.list(name);
  const found = number > 0
    ? revisions.find(({ key }) => numberOf(key) === number && !isPartial(key))?.value
    : earlierRevision(revisions, { desired, rollout });
  if (found !== undefined && store.revisions.hasContents(found)) return found;
  const known = [...new Set(revisions.map(({ value }) => value.number))].join(", ");
  const policy =
    `the cluster keeps the last ${MAX_REVISIONS}, and fewer if its storage for revisions is full`;
  const advice = "deploy the earlier files again";
  if (found !== undefined) {
    throw cannot(
      action,
      "not-found",
      `this node does not have the files of revision ${found.number}; ${advice}`,
    );
  }
  if (number > numberOf(desired)) {
    throw cannot(action, "not-found", `there is no revision ${number}, only ${known}`);
  }
  if (number > 0) {
    const reason = `revision ${number} was removed, because ${policy}; choose one of ${known}, or ${advice}`;
    throw cannot(action, "not-found", reason);
  }
  const reason = revisions.length < numberOf(desired)
    ? `none of the remaining revisions (${known}) has received requests with other settings, and the others were removed, ` +
      `because ${policy}; ${advice}`
    : "no earlier revision with other settings has received requests";
  throw cannot(action, "precondition", reason);
}
