import type { FileAccess } from "../../runtime/contract/file_access.ts";
import { isVm } from "../spec/vm.ts";
import type { WorkloadManager } from "../workloads/manager.ts";
import { requireEnterable } from "../workloads/unclaimed_members.ts";

/**
 * Wraps file access so that a microVM is kept awake during each operation, because only its guest can copy
 * files. `get` and `put` also wake sleeping containers. All operations reject an unclaimed member of a pool.
 */
export function awakeFiles(
  files: FileAccess,
  manager: Pick<WorkloadManager, "find" | "keepAwake">,
): FileAccess {
  const keepAwake = (id: string, { wakesContainer = false } = {}) => {
    const workload = manager.find(id);
    if (workload !== undefined) requireEnterable("use the files of", workload);
    return wakesContainer || (workload && isVm(workload.spec)) ? manager.keepAwake(id) : undefined;
  };
  return {
    async typeOf(id, path) {
      using _awake = await keepAwake(id);
      return await files.typeOf(id, path);
    },
    async *read(id, path, options) {
      using _awake = await keepAwake(id);
      yield* files.read(id, path, options);
    },
    async write(id, path, options) {
      using _awake = await keepAwake(id);
      await files.write(id, path, options);
    },
    async *get(id, path, options) {
      using _awake = await keepAwake(id, { wakesContainer: true });
      yield* files.get(id, path, options);
    },
    async put(id, path, upload) {
      using _awake = await keepAwake(id, { wakesContainer: true });
      await files.put(id, path, upload);
    },
  };
}
