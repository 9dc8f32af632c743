import assert from "node:assert/strict";
import type { DescService } from "@bufbuild/protobuf";
import type { ServiceImpl } from "@connectrpc/connect";
import { fake } from "../../../tests/support/fake.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { type ClientApi, READ } from "../../rpc/access.ts";
import type { Audit } from "../../rpc/audit_entry.ts";
import { type ApiHandler, apiHandler, type ApiHandlerOptions } from "../handler.ts";

/** An audit log that discards all entries. */
export const NO_AUDIT: Audit = { record() {}, refused() {} };

/**
 * Returns an API handler for tests, which serves the given methods to every valid token and behaves like a
 * healthy node.
 */
export function testHandler(
  services: (serve: <S extends DescService>(service: S, methods: Partial<ServiceImpl<S>>) => void) => void,
  { guard = { hosts: new Set() }, shutdown = new AbortController().signal }: Partial<
    Pick<ApiHandlerOptions, "guard" | "shutdown">
  > = {},
): ApiHandler {
  const apis: ClientApi[] = [];
  services((service, methods) => {
    const access = Object.fromEntries(service.methods.map(({ localName }) => [localName, READ]));
    apis.push({ service, methods, access, fields: [] } as unknown as ClientApi);
  });
  const done = () => Promise.resolve();
  return apiHandler({
    apis,
    guard,
    audit: NO_AUDIT,
    view: {
      find: () => assert.fail("no client has a scope"),
      isSchedule: () => assert.fail("no client has a scope"),
      isPool: () => assert.fail("no client has a scope"),
      apps: fake({ names: new Set<string>(), releases: () => [] }),
    },
    core: {
      hasMajority: true,
      hasBadLink: false,
      hasWorseLink: false,
      headcount: { alive: 1, known: 1 },
      nodes: () => [],
    },
    ballast: { makeSpace: done, requireSpace: done },
    log: silentLog,
    count() {},
    shutdown,
  });
}
