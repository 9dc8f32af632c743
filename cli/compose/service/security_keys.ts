import { resolve } from "node:path";
import { create } from "@bufbuild/protobuf";
import { parseSecurity } from "../../../agent/spec/container_options.ts";
import {
  RuntimeSelectionSchema,
  UlimitSchema,
  VmSpawnRequestSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { parseSecurityOpt, parseUlimit, securityRequest } from "../../commands/workloads/spawn_options.ts";
import { printable } from "../../output/mod.ts";
import { MAX_FILE_BYTES } from "../limits.ts";
import { readText } from "../local_files.ts";
import {
  booleanOf,
  entriesOf,
  entryOf,
  invalid,
  isNull,
  itemsOf,
  parsedBy,
  requiredEntry,
  textOf,
  textsOf,
  type Value,
} from "../value.ts";
import type { KeyReaders } from "./service_draft.ts";

/** Device name in the Container Device Interface (CDI) that stands for all NVIDIA GPUs of a node. */
const ALL_GPUS = "nvidia.com/gpu=all";

/** Readers for the Compose keys that configure a service's privileges, kernel limits and devices. */
export const SECURITY_KEYS: KeyReaders = {
  cap_add(value, { project, section, template }) {
    const userns = entryOf(section, "userns_mode") === undefined ? "" : "host";
    for (const item of itemsOf(value)) {
      try {
        parseSecurity(create(VmSpawnRequestSchema, { capAdd: [textOf(item)], userns }));
        template.capAdd.push(textOf(item));
      } catch (error) {
        project.notes.add(item, `the service does not get it: ${(error as Error).message}`);
      }
    }
  },
  cap_drop(value, { template }) {
    template.capDrop = textsOf(value);
  },
  read_only(value, { template }) {
    template.readOnly = booleanOf(value);
  },
  privileged(value) {
    if (!booleanOf(value)) return;
    throw invalid(
      value,
      "it would give the service control of its node; give what it needs by cap_add and devices",
    );
  },
  userns_mode(value, { template }) {
    if (textOf(value) !== "host") throw invalid(value, 'it can only be "host"');
    template.userns = "host";
  },
  security_opt(value, { project, template }) {
    const options = itemsOf(value).filter((item) => {
      const isLabel = /^label[:=]/.test(textOf(item));
      if (isLabel) project.notes.add(item, "labels of SELinux have no effect");
      return !isLabel;
    });
    const readTextFile = (path: string) =>
      readText(project.reaches.file(resolve(value.source.folder, path), value.path), {
        shown: path,
        maxBytes: MAX_FILE_BYTES,
      });
    try {
      Object.assign(
        template,
        securityRequest(options.map((item) => parsedBy(item, parseSecurityOpt)), { readTextFile }),
      );
    } catch (error) {
      throw invalid(value, (error as Error).message.replace(/^--security-opt: /, ""), { cause: error });
    }
  },
  ulimits(value, { template }) {
    for (const [name, limit] of entriesOf(value)) {
      const [soft, hard] = limit.kind === "mapping"
        ? ["soft", "hard"].map((key) => requiredEntry(limit, key))
        : [limit, limit];
      const text = `${name}=${textOf(soft)}:${textOf(hard)}`;
      template.ulimits.push(
        create(UlimitSchema, parsedBy({ ...limit, kind: "scalar", value: text }, parseUlimit)),
      );
    }
  },
  sysctls(value, { template }) {
    for (const [name, entry] of entriesOf(value)) template.sysctls[name] = isNull(entry) ? "" : textOf(entry);
  },
  devices(value, { template }) {
    for (const item of itemsOf(value)) {
      if (item.kind !== "mapping") template.devices.push(textOf(item));
      else {
        const source = textOf(requiredEntry(item, "source"));
        const target = entryOf(item, "target");
        const permissions = entryOf(item, "permissions");
        template.devices.push(
          [
            source,
            target === undefined ? source : textOf(target),
            ...permissions ? [textOf(permissions)] : [],
          ].join(":"),
        );
      }
    }
  },
  gpus(value, { template }) {
    if (value.kind === "scalar") {
      if (textOf(value) !== "all") throw invalid(value, 'it must be "all" or a list');
      template.devices.push(ALL_GPUS);
    } else template.devices.push(...itemsOf(value).flatMap(gpusOf));
  },
  runtime(value, { template }) {
    const name = textOf(value);
    // NVIDIA's runtime is not needed, because CDI passes the GPUs to the container.
    if (name === "nvidia") template.devices.push(ALL_GPUS);
    else template.runtime = create(RuntimeSelectionSchema, { name });
  },
};

/**
 * Returns the CDI device names (Container Device Interface) of the GPUs that a device request selects. Device requests are items of
 * `gpus` or `deploy.resources.reservations.devices`.
 */
export function gpusOf(request: Value): string[] {
  const driver = entryOf(request, "driver");
  const capabilities = entryOf(request, "capabilities");
  const isGpu = capabilities === undefined || textsOf(capabilities).includes("gpu");
  if (driver !== undefined && textOf(driver) === "cdi") return textsOf(requiredEntry(request, "device_ids"));
  if (!isGpu || (driver !== undefined && textOf(driver) !== "nvidia")) {
    throw invalid(
      request,
      "only GPUs with the driver nvidia, and devices with the driver cdi, can be reserved",
    );
  }
  const ids = entryOf(request, "device_ids");
  if (ids !== undefined) return textsOf(ids).map((id) => `nvidia.com/gpu=${printable(id)}`);
  const count = entryOf(request, "count");
  const text = count === undefined ? "all" : textOf(count);
  if (text === "all" || text === "-1") return [ALL_GPUS];
  if (!/^[1-9][0-9]?$/.test(text)) throw invalid(count!, "it must be a number or all");
  return Array.from({ length: Number(text) }, (_, index) => `nvidia.com/gpu=${index}`);
}
