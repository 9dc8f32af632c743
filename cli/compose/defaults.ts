import { DEFAULT_MEMORY_MIB } from "../../agent/spec/limits.ts";
import { isVm } from "../../agent/spec/vm.ts";
import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ReadService } from "./dependencies.ts";
import type { Project } from "./service_draft.ts";

/**
 * Adds notes about defaults that differ from Docker Compose. tests/docker/differences.ts checks that these
 * notes appear.
 */
export function noteDefaults(
  services: readonly ReadService[],
  { notes, localMounts }: Pick<Project, "notes" | "localMounts">,
): void {
  const localPaths = localMounts.map(({ path }) => path);
  const detail = (text: string) => notes.add({ kind: "detail", text });
  const add = (text: string, isConcerned: (template: VmSpawnRequest) => boolean) => {
    const names = services.filter(({ service }) => isConcerned(service.template)).map(({ service }) =>
      service.name
    );
    if (names.length > 0) detail(`${text}: ${names.join(", ")}`);
  };
  add(
    "without mem_limit or mem_reservation, a service may use up to half of the node's memory",
    (template) => template.memory === 0 && template.memoryReservationBytes === 0n && !isVm(template),
  );
  add(
    `without mem_limit, a service in a virtual machine is limited to ${DEFAULT_MEMORY_MIB} MiB, or to a higher mem_reservation`,
    (template) => template.memory === 0 && isVm(template),
  );
  add(
    "files of the project are uploaded as copies, and a service is replaced when they change",
    ({ files, mounts }) =>
      files.some(({ record }) => !record.startsWith("secret/")) ||
      mounts.some(({ source, readOnly }) => readOnly && localPaths.includes(source)),
  );
  add(
    "users other than root get the capabilities of cap_add too",
    ({ capAdd }) => capAdd.length > 0,
  );
  detail(
    "unlike in Docker, by default setuid programs such as sudo have no effect, root lacks MKNOD, AUDIT_WRITE and SETFCAP, " +
      "processes are limited to a share of the node's, and anonymous volumes are used again after down, except inside bind mounts",
  );
}
