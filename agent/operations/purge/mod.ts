/**
 * The cluster's part of `hypercore remove --purge`, which deletes everything in an application's inventory.
 * Before this part runs, the CLI removes the deployment and does the steps that need root on a node: it
 * releases managed directories, and deletes old directories and leftovers in Docker. scope_purge.ts
 * deletes everything in a token scope.
 */

import { NodePurgeService, PurgeService } from "../../../proto/gen/hypercore/v1/inventory_pb.ts";
import { clientApi, peerApi } from "../../rpc/access.ts";
import type { Feature } from "../../rpc/mod.ts";
import { clientName, principalOf } from "../../rpc/principal.ts";
import { buildsOf } from "./builds.ts";
import { fetchCurrentRecords } from "./current_records.ts";
import { Purge } from "./purge.ts";
import { deleteLocalRemains } from "./node_remains.ts";
import { ScopePurge, type ScopePurgeOptions } from "./scope_purge.ts";

/** Opens the service that deletes the data of applications. */
export function openPurge(options: ScopePurgeOptions): Feature {
  return {
    peerApis: [peerApi(NodePurgeService, {
      methods: {
        async deleteRemains(request) {
          await deleteLocalRemains(request, options);
          return {};
        },
      },
    })],
    clientApis: [clientApi(PurgeService, {
      methods: {
        async prepare({ application }, { signal }) {
          await fetchCurrentRecords(`purge "${application.slice(0, 64)}"`, { ...options, signal });
          const unused = buildsOf(application, options).recorded.filter(({ isUsed }) => !isUsed);
          return { builds: unused.map(({ name }) => name) };
        },
        purge: (request, context) =>
          new Purge(request, {
            ...options,
            by: clientName(context),
            client: principalOf(context),
            signal: context.signal,
          }).run(),
        purgeScope: (request, context) => new ScopePurge(request.scope, { ...options, context }).run(request),
      },
      access: {
        prepare: { role: "admin" },
        purge: { role: "admin", recorded: { fields: ["application", "offsite"] }, freesSpace: true },
        purgeScope: { role: "admin", recorded: { fields: ["scope", "dryRun"] }, freesSpace: true },
      },
    })],
  };
}
