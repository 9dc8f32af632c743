import assert from "node:assert/strict";
import { cdiChanges } from "./cdi.ts";
import { deviceMounts, deviceRules, MAX_DEVICE_FILES } from "./devices.ts";
import { DEFAULT_DEVICES } from "./spec.ts";

const NO_NAMESPACE = { hasUserNamespace: false };

Deno.test("devices and directories of devices are found, within a limit", async () => {
  const device = { source: "/dev/null", target: "/dev/nothing", access: "r" };
  const mounts = await deviceMounts([device], { hasUserNamespace: true });
  assert.deepEqual(mounts.map(({ destination, source }) => [destination, source]), [[
    "/dev/nothing",
    "/dev/null",
  ]]);
  assert.deepEqual(await deviceRules(mounts), [{ allow: true, type: "c", major: 1, minor: 3, access: "r" }]);

  const dir = await Deno.makeTempDir();
  try {
    await Deno.mkdir(`${dir}/bus`);
    await Deno.symlink("/dev/full", `${dir}/bus/1`);
    const directory = { source: dir, target: "/dev/usb", access: "rw" };
    const [inside] = await deviceMounts([directory], NO_NAMESPACE);
    assert.equal(inside.destination, "/dev/usb/bus/1");
    for (let i = 0; i < MAX_DEVICE_FILES; i++) await Deno.symlink("/dev/null", `${dir}/${i}`);
    await assert.rejects(deviceMounts([directory], NO_NAMESPACE), /at most 256 device files are allowed/);
    await Deno.writeTextFile(`${dir}/file`, "");
    const file = { ...device, source: `${dir}/file` };
    await assert.rejects(deviceMounts([file], NO_NAMESPACE), /file": it is not a device/);
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
  await assert.rejects(deviceMounts([{ ...device, source: "/dev/none" }], NO_NAMESPACE), /does not have it/);
});

Deno.test("the changes of a CDI specification apply once, and later directories take precedence", async () => {
  const dir = await Deno.makeTempDir();
  try {
    const spec = { cdiVersion: "0.6.0", kind: "example.com/gpu", containerEdits: { env: ["ALL=1"] } };
    const gpu = (name: string, value: string) => ({
      name,
      containerEdits: {
        env: [`GPU${name}=${value}`],
        deviceNodes: [{ path: `/dev/gpu${name}`, permissions: "rwm" }],
        mounts: [{ hostPath: "/lib/a", containerPath: "/lib/b", options: ["ro", "rbind"] }],
        hooks: [{ hookName: "createContainer", path: "/bin/ldconfig" }],
      },
    });
    for (const [name, value] of [["old", "0"], ["new", "1"]]) {
      await Deno.mkdir(`${dir}/${name}`);
      const devices = [gpu("0", value), gpu("1", value)];
      await Deno.writeTextFile(`${dir}/${name}/gpu.json`, JSON.stringify({ ...spec, devices }));
    }
    const names = ["example.com/gpu=0", "example.com/gpu=1"];
    const changes = await cdiChanges(names, [`${dir}/old`, `${dir}/new`, `${dir}/none`]);
    assert.deepEqual(changes.env, ["ALL=1", "GPU0=1", "GPU1=1"]);
    assert.deepEqual(changes.devices[1], { source: "/dev/gpu1", target: "/dev/gpu1", access: "rwm" });
    assert.deepEqual(changes.mounts[0].options, ["bind", "nosuid", "nodev", "ro"]);
    assert.deepEqual(changes.hooks, {
      createContainer: [{ path: "/bin/ldconfig" }, { path: "/bin/ldconfig" }],
    });
    await assert.rejects(cdiChanges(["example.com/gpu=2"], [dir]), /this node has no such CDI device/);
    await Deno.writeTextFile(`${dir}/bad.yaml`, "kind: [");
    await assert.rejects(cdiChanges(names, [dir]), /Cannot read CDI specification ".*bad.yaml"/);
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});

Deno.test("a CDI specification may have a tmpfs, numbers as text, and empty keys", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  await Deno.writeTextFile(
    `${dir}/card.yaml`,
    `
kind: example.com/card
devices:
  - name: 0
    containerEdits:
      deviceNodes:
      hooks: [{hookName: createContainer, path: /bin/card, args: [card, 0], timeout: 5}]
      mounts:
        - {hostPath: tmpfs, containerPath: /a, type: tmpfs, options: [size=1m]}
        - {hostPath: /b, containerPath: /b, type: none, options: [rbind]}
`,
  );
  const { mounts, hooks } = await cdiChanges(["example.com/card=0"], [dir]);
  assert.deepEqual(hooks.createContainer, [{ path: "/bin/card", args: ["card", "0"], timeout: 5 }]);
  assert.deepEqual(mounts, [
    { destination: "/a", type: "tmpfs", source: "tmpfs", options: ["nosuid", "nodev", "size=1m"] },
    { destination: "/b", type: "bind", source: "/b", options: ["bind", "nosuid", "nodev"] },
  ]);
});

Deno.test("the default devices of a container do not include the node's console", () => {
  assert.equal(DEFAULT_DEVICES.some(({ major, minor }) => major === 5 && minor === 1), false);
});
