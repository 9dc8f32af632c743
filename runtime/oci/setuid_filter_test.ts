import assert from "node:assert/strict";
import { CONTAINER_CAPABILITIES } from "./capabilities.ts";
import { defaultSeccomp } from "./seccomp.ts";
import { withoutSetuid } from "./setuid_filter.ts";

const filterWith = (...added: string[]) =>
  defaultSeccomp({
    architecture: "x86_64",
    capabilities: [...CONTAINER_CAPABILITIES, ...added],
    hasAppArmor: false,
  });

Deno.test("only a filter that leaves no way around it can forbid setuid files", () => {
  const usual = filterWith();
  assert.notEqual(withoutSetuid(usual), undefined);
  const ring = { names: ["io_uring_setup"], action: "SCMP_ACT_ALLOW" };
  const open = [
    undefined,
    filterWith("CAP_SYS_ADMIN"),
    { ...usual, defaultAction: "SCMP_ACT_LOG" },
    { ...usual, syscalls: [...usual.syscalls, ring] },
  ];
  for (const filter of open) assert.equal(withoutSetuid(filter), undefined);
});

Deno.test("the rules against setuid files allow no call that the filter forbids", () => {
  const syscalls = [{ names: ["read", "fchmod"], action: "SCMP_ACT_ALLOW" }];
  const allowed = withoutSetuid({ ...filterWith(), syscalls })!.syscalls
    .filter(({ action }) => action === "SCMP_ACT_ALLOW");
  assert.deepEqual(allowed.map(({ names, args }) => [names, args?.length]), [
    [["read"], undefined],
    [[
      "fchmod",
    ], 1],
  ]);
});
