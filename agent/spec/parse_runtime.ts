import type { MicroVMSpec, RuntimeSelection } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { inRange, invalid } from "./invalid.ts";
import * as limits from "./limits.ts";
import type { WorkloadSpec } from "./spec.ts";

const RUNTIME_NAME = /^[A-Za-z0-9][A-Za-z0-9._/-]{0,127}$/;

/** Validates the syntax of a runtime selection. The values of its options are validated when a container is created. */
export function parseRuntime(selection: RuntimeSelection | undefined): WorkloadSpec["runtime"] {
  if (selection === undefined) return { name: "runc", options: {} };
  const name = selection.name || "runc";
  if (!RUNTIME_NAME.test(name) || name.includes("..")) {
    throw invalid("runtime", name, "a runtime name is 1 to 128 of letters, digits, ., _, / and -");
  }
  const options = Object.entries(selection.options);
  if (options.length > limits.MAX_RUNTIME_OPTIONS) {
    throw invalid("runtime.options", String(options.length), `at most ${limits.MAX_RUNTIME_OPTIONS} options`);
  }
  for (const [key, value] of options) {
    const isTooLong = Math.max(key.length, value.length) > limits.MAX_RUNTIME_OPTION_LENGTH;
    if (isTooLong || key === "" || `${key}${value}`.includes("\0")) {
      throw invalid("runtime.options", key, `1 to ${limits.MAX_RUNTIME_OPTION_LENGTH} characters, no NUL`);
    }
  }
  return {
    name,
    options: { ...selection.options },
    ...(selection.microVm && { microVm: parseMicroVm(selection.microVm) }),
  };
}

function parseMicroVm(spec: MicroVMSpec): NonNullable<WorkloadSpec["runtime"]["microVm"]> {
  for (const field of ["provider", "hostNetDev", "kernel", "rootfsPath"] as const) {
    if (spec[field].length > limits.MAX_RUNTIME_OPTION_LENGTH || spec[field].includes("\0")) {
      throw invalid(`runtime.micro_vm.${field}`, spec[field], "too long, or it holds a NUL");
    }
  }
  return {
    provider: spec.provider,
    vcpu: inRange(spec.vcpu, { field: "runtime.micro_vm.vcpu", min: 0, max: limits.MAX_CORES }),
    memoryMiB: inRange(spec.memoryInMb, {
      field: "runtime.micro_vm.memory_in_mb",
      min: 0,
      max: limits.MAX_MEMORY_MIB,
    }),
    hostNetDev: spec.hostNetDev,
    kernel: spec.kernel,
    rootfsPath: spec.rootfsPath,
  };
}
