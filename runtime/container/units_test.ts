import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { ContainerSchema } from "../../proto/gen/containerd/services/containers/v1/containers_pb.ts";
import { cgroupHierarchies } from "../kernel/cgroups.ts";
import { cannot, RuntimeError } from "../lib/errors.ts";
import { silentLog } from "../lib/log.ts";
import { leftoverBundle } from "./task.ts";
import { parseShim } from "./orphaned_processes.ts";
import {
  decodeLabels,
  decodeRecord,
  encodeLabels,
  MAX_LABELS_BYTES,
  recordLabels,
  storedOptions,
} from "./record.ts";
import { DEFAULT_STOP_SIGNAL, stopSignalNumber } from "./signals.ts";
import { runOrRollBack } from "./steps.ts";

Deno.test("stop signals are names or numbers; invalid ones count as SIGTERM", () => {
  const cases: [string | undefined, number][] = [
    ["SIGTERM", 15],
    ["SIGQUIT", 3],
    ["quit", 3],
    ["9", 9],
    ["SIGRTMIN", 34],
    ["SIGRTMIN+3", 37],
    ["RTMAX-1", 63],
    ["SIGWINCH", 28],
    [undefined, DEFAULT_STOP_SIGNAL],
    ["", DEFAULT_STOP_SIGNAL],
    ["0", DEFAULT_STOP_SIGNAL],
    ["65", DEFAULT_STOP_SIGNAL],
    ["SIGRTMAX+1", DEFAULT_STOP_SIGNAL],
    ["; rm -rf /", DEFAULT_STOP_SIGNAL],
  ];
  for (const [text, number] of cases) assert.equal(stopSignalNumber(text), number, `${text}`);
});

Deno.test("labels of any length are restored from a record", () => {
  const labels = {
    short: "1",
    long: "x".repeat(100_000),
    edge: "y".repeat(4092),
    "edge+1": "z".repeat(4096),
  };
  const encoded = encodeLabels("c", labels);
  assert.deepEqual(Object.keys(encoded.labels), ["short", "edge"]);
  assert.deepEqual(decodeLabels(create(ContainerSchema, { id: "c", ...encoded })), labels);
});

Deno.test("labels beyond the size limit are rejected", () => {
  assert.throws(() => encodeLabels("c", { a: "x".repeat(MAX_LABELS_BYTES) }), (error) => {
    assert.ok(error instanceof RuntimeError && error.code === "invalid");
    assert.match(
      error.message,
      /^Cannot label container "c": \d+ bytes of labels exceed the limit of 1048576$/,
    );
    return true;
  });
});

Deno.test("containers are recognized by the engine's labels, even if one is damaged", () => {
  assert.equal(decodeRecord(create(ContainerSchema, { id: "c", labels: { a: "1" } })), undefined);
  const labels = {
    ...recordLabels({ phase: "ready", address: "10.0.0.2" }),
    "hypercore.engine/stopSignal": "{",
  };
  const record = decodeRecord(create(ContainerSchema, { id: "c", labels }));
  assert.deepEqual([record?.phase, record?.address, record?.stopSignal], ["ready", "10.0.0.2", 15]);
});

Deno.test("a container's record has its options, except those that can be secret", () => {
  const runtime = { name: "runc", options: {} };
  const limits = { milliCpus: 1, memoryBytes: 1, pidsLimit: 1, diskBytes: 1 };
  const plain = { id: "c", image: "i", hostname: "h", tty: true, stdin: true, runtime, ...limits };
  const file = { target: "/s", data: new Uint8Array(1), uid: 0, gid: 0, mode: 0, isDirectory: false };
  const secret = {
    env: ["A=s"],
    args: ["s"],
    process: { entrypoint: ["s"] },
    files: [file],
    labels: { a: "s" },
  };
  const labels = recordLabels({ phase: "ready", options: storedOptions({ ...plain, ...secret }) });
  assert.deepEqual(decodeRecord(create(ContainerSchema, { id: "c", labels }))?.options, plain);
});

Deno.test("shims are recognized by socket and namespace", () => {
  const owner = { socket: "/s", namespace: "n" };
  const program = "/usr/bin/containerd-shim-runc-v2";
  const shim = { id: "c", isCleanUp: false };
  const cases: [string[], ReturnType<typeof parseShim>][] = [
    [[program, "-namespace", "n", "-id", "c", "-address", "/s", ""], shim],
    [[program, "-address", "/s", "-id", "c", "-namespace", "n"], shim],
    [[program, "-address", "/s", "-namespace", "n", "-id", "delete", "-bundle", "/b", "start"], {
      id: "delete",
      isCleanUp: false,
    }],
    [[program, "-namespace", "n", "-address", "/s", "-id", "c", "-bundle", "/b", "delete", ""], {
      id: "c",
      isCleanUp: true,
    }],
    [[program, "-namespace", "other", "-id", "c", "-address", "/s"], undefined],
    [[program, "-namespace", "n", "-id", "c", "-address", "/t"], undefined],
    [["vi", "-namespace", "n", "-id", "c", "-address", "/s"], undefined],
    [[""], undefined],
  ];
  for (const [args, expected] of cases) assert.deepEqual(parseShim(args, owner), expected);
});

Deno.test("only directories of the same container's earlier tasks are leftovers", () => {
  const owner = { namespace: "n", id: "c" };
  const tasks = "/run/containerd/io.containerd.runtime.v2.task";
  const complaint = (path: string) =>
    cannot(`create task "c"`, "failed", `failed to start shim: mkdir ${path}: file exists`);
  assert.equal(leftoverBundle(complaint(`${tasks}/n/c`), owner), `${tasks}/n/c`);
  for (const path of [`${tasks}/n/d`, `${tasks}/m/c`, "/n/c", `${tasks}/n/c/rootfs`]) {
    assert.equal(leftoverBundle(complaint(path), owner), undefined);
  }
});

Deno.test("a failure rolls back all previous steps in reverse order", async () => {
  const done: string[] = [];
  const step = (name: string, error?: Error) => ({
    name,
    run: () => error ? Promise.reject(error) : Promise.resolve(),
    undo: () => Promise.resolve(void done.push(name)),
  });
  const options = { signal: new AbortController().signal, log: silentLog };
  await assert.rejects(
    runOrRollBack([step("a"), step("b"), step("c", new Error("no")), step("d")], options),
    /no/,
  );
  assert.deepEqual(done, ["c", "b", "a"]);
});

Deno.test("a step that finds an existing object is not rolled back", async () => {
  const done: string[] = [];
  const taken = new RuntimeError("already-exists", "taken");
  const steps = ["a", "b"].map((name) => ({
    name,
    run: () => name === "b" ? Promise.reject(taken) : Promise.resolve(),
    undo: () => Promise.resolve(void done.push(name)),
  }));
  await assert.rejects(runOrRollBack(steps, { signal: new AbortController().signal, log: silentLog }), taken);
  assert.deepEqual(done, ["a"]);
});

Deno.test("a failed rollback step is logged, and the others are still performed", async () => {
  const done: string[] = [];
  const errors: unknown[] = [];
  const log = { ...silentLog, error: (_message: string, fields?: unknown) => void errors.push(fields) };
  const steps = ["a", "b", "c"].map((name) => ({
    name,
    run: () => name === "c" ? Promise.reject(new Error("no")) : Promise.resolve(),
    undo: () => name === "b" ? Promise.reject(new Error("stuck")) : Promise.resolve(void done.push(name)),
  }));
  await assert.rejects(runOrRollBack(steps, { signal: new AbortController().signal, log }), /no/);
  assert.deepEqual(done, ["c", "a"]);
  assert.deepEqual(errors, [{ step: "b", error: "Error: stuck" }]);
});

Deno.test("cgroup hierarchies are detected for v1 and v2", async () => {
  const root = await Deno.makeTempDir();
  try {
    for (const name of ["memory", "unified"]) await Deno.mkdir(`${root}/${name}`);
    const mounted = [root, `${root}/memory`, `${root}/unified`];
    assert.deepEqual((await cgroupHierarchies(root)).sort(), mounted);
    await Deno.writeTextFile(`${root}/cgroup.controllers`, "cpu io memory pids\n");
    assert.deepEqual(await cgroupHierarchies(root), [root]);
    await Deno.remove(`${root}/cgroup.controllers`);
    await Deno.mkdir(`${root}/cgroup.controllers`);
    await assert.rejects(
      cgroupHierarchies(root),
      Deno.errors.IsADirectory,
      "an unreadable file is not a missing one",
    );
  } finally {
    await Deno.remove(root, { recursive: true });
  }
});
