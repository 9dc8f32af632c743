/**
 * The cluster's part of `hypercore remove --purge`, which deletes everything in an application's inventory.
 * Before this part runs, the CLI removes the deployment and does the steps that need root on a node: it
 * releases managed directories, and deletes old directories and leftovers in Docker.
 */

import { PurgeService } from "../../../proto/gen/hypercore/v1/inventory_pb.ts";
import { clientApi } from "../../rpc/access.ts";
import type { Feature } from "../../rpc/mod.ts";
import { clientName, principalOf } from "../../rpc/principal.ts";
import { fetchCurrentRecords } from "./current_records.ts";
import { Purge, type PurgeOptions } from "./purge.ts";

/** Opens the service that deletes the data of applications. */
export function openPurge(options: PurgeOptions): Feature {
  return {
    clientApis: [clientApi(PurgeService, {
      methods: {
        async prepare({ application }, { signal }) {
          await fetchCurrentRecords(`purge "${application.slice(0, 64)}"`, { ...options, signal });
          return {};
        },
        purge: (request, context) =>
          new Purge(request, {
            ...options,
            by: clientName(context),
            client: principalOf(context),
            signal: context.signal,
          }).run(),
      },
      access: {
        prepare: { role: "admin" },
        purge: { role: "admin", recorded: { fields: ["application", "offsite"] }, freesSpace: true },
      },
    })],
  };
}
