import { cannot } from "../lib/errors.ts";
import { IDS_PER_CONTAINER } from "./id_ranges.ts";
import { ALL_GROUPS } from "../oci/spec.ts";
import type { SpecUser } from "../oci/user.ts";

/** The fields of an OCI runtime spec that depend on the container's user namespace. */
interface Spec {
  process?: { user?: Partial<SpecUser> };
  linux?: {
    namespaces?: { type: string; path?: string }[];
    uidMappings?: unknown;
    gidMappings?: unknown;
    sysctl?: Record<string, string>;
  };
}

/** The user namespace in which a container runs. */
export interface SpecUserNamespace {
  /** Path of an existing namespace that the container joins; absent if the runtime creates a new one. */
  path?: string;
  /** Host uid and gid of the container's root. */
  firstHostId: number;
}

/**
 * Returns a copy of a container's OCI spec that uses the given user namespace, or the host's if `namespace` is undefined. Throws
 * `invalid` if an id of the container's user is outside the namespace's range.
 */
export function inUserNamespace(
  spec: Record<string, unknown>,
  namespace: SpecUserNamespace | undefined,
): Record<string, unknown> {
  const { linux: { uidMappings: _uids, gidMappings: _gids, ...linux } = {} } = spec as Spec;
  const namespaces = linux.namespaces?.filter(({ type }) => type !== "user") ?? [];
  if (namespace === undefined) return { ...spec, linux: { ...linux, namespaces } };
  const { path, firstHostId } = namespace;
  checkUserIds(spec);
  const mappings = [{ containerID: 0, hostID: firstHostId, size: IDS_PER_CONTAINER }];
  const groups = "net.ipv4.ping_group_range";
  return {
    ...spec,
    linux: {
      ...linux,
      namespaces: [...namespaces, { type: "user", ...(path !== undefined && { path }) }],
      uidMappings: mappings,
      gidMappings: mappings,
      ...(linux.sysctl && {
        // Limit the range of groups that may ping to the groups that exist in the user namespace. The kernel
        // rejects any other range.
        sysctl: {
          ...linux.sysctl,
          ...(linux.sysctl[groups] === ALL_GROUPS && { [groups]: `0 ${IDS_PER_CONTAINER - 1}` }),
        },
      }),
    },
  };
}

/** Throws `invalid` if an id of a container's user is outside the range of its user namespace. */
export function checkUserIds(spec: Record<string, unknown>): void {
  const { uid = 0, gid = 0, additionalGids = [] } = (spec as Spec).process?.user ?? {};
  const unknown = [uid, gid, ...additionalGids].find((id) => id >= IDS_PER_CONTAINER);
  if (unknown !== undefined) {
    const reason = `its user namespace has the ids 0 to ${
      IDS_PER_CONTAINER - 1
    }; disable the user namespace (--userns host)`;
    throw cannot(`run the container with id ${unknown}`, "invalid", reason);
  }
}
