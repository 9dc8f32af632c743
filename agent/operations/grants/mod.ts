/**
 * Ends grants (see agent/spec/grants.ts), for `remove --purge`, root's `up` and `node disallow`.
 * application_grants.ts works on the cluster, and calls local_grants.ts on each node, which leaves host
 * paths to path_grants.ts.
 */

import { GrantService, NodeGrantService } from "../../../proto/gen/hypercore/v1/grant_pb.ts";
import type { HandlerContext } from "@connectrpc/connect";
import { splitEntry } from "../../../runtime/access/allowlist.ts";
import { callerOf } from "../../cluster/peer/mod.ts";
import { changes, clientApi, peerApi } from "../../rpc/access.ts";
import type { Feature } from "../../rpc/mod.ts";
import { clientName, principalOf } from "../../rpc/principal.ts";
import { requireRoot } from "../../apps/validation/token_changes.ts";
import { ApplicationGrants, type ApplicationGrantsOptions, type Call } from "./application_grants.ts";
import { LocalGrants, type LocalGrantsOptions } from "./local_grants.ts";

/** Opens the services that withdraw grants and stop their users. */
export function openGrants(
  options: LocalGrantsOptions & Omit<ApplicationGrantsOptions, "local">,
): Feature & { grants: ApplicationGrants } {
  const local = new LocalGrants(options);
  const grants = new ApplicationGrants({ ...options, local });
  return {
    grants,
    clientApis: [clientApi(GrantService, {
      methods: {
        withdrawUnused: ({ application, otherServices }, context) =>
          grants.withdrawUnused(application, { ...ofRoot(context), otherServices }),
        listUsers: ({ entries }, context) => grants.users(entries, { ...ofRoot(context), stops: false }),
        stopUsers: ({ entries }, context) => grants.users(entries, { ...ofRoot(context), stops: true }),
        planRollback({ application, revision }, context) {
          ofRoot(context);
          return grants.planRollback(application, Number(revision));
        },
      },
      access: {
        withdrawUnused: changes("admin", "application"),
        listUsers: { role: "admin" },
        stopUsers: changes("admin", "entries"),
        planRollback: { role: "admin" },
      },
    })],
    peerApis: [peerApi(NodeGrantService, {
      methods: {
        async withdraw(request, context) {
          await local.catchUp([request.application], callerOf(context).nodeId);
          return await local.withdraw(request);
        },
        listUsers: ({ entries }) => local.listUsers(entries),
        async stopUsers({ entries }, context) {
          const applications = entries.flatMap((entry) => splitEntry(entry).application ?? []);
          await local.catchUp(applications, callerOf(context).nodeId);
          return await local.stopUsers(entries);
        },
      },
      recorded: { withdraw: { fields: ["application", "isPurge"] }, stopUsers: { fields: ["entries"] } },
    })],
  };
}

/** Returns the client and the signal of a call. Throws `denied` unless the client is root on this node. */
function ofRoot(context: HandlerContext): Call {
  requireRoot(principalOf(context), "manage the grants");
  return { by: clientName(context), signal: context.signal };
}
