/**
 * Scheduled jobs: decides when a job is due, and which node starts it. A schedule is a record
 * (schedule_records.ts), or belongs to a service of an application. Every node checks the schedules (scheduler.ts), and a majority vote picks the one
 * node that starts a run (electors.ts).
 */

import { fromBinary } from "@bufbuild/protobuf";
import {
  RunVoteService,
  ScheduleRecordSchema,
  ScheduleService,
} from "../../../proto/gen/hypercore/v1/schedule_pb.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import type { Cluster } from "../../cluster/state/mod.ts";
import type { AgentConfig } from "../../config.ts";
import type { PeerNetwork } from "../../cluster/peer/network.ts";
import { changes, clientApi, peerApi } from "../../rpc/access.ts";
import type { Feature } from "../../rpc/mod.ts";
import { newId } from "../../workloads/mod.ts";
import { Electors, RunVotes } from "./electors.ts";
import type { ScheduleRecords } from "./schedule_records.ts";
import { scheduleService, type ScheduleServiceOptions } from "./schedule_service.ts";
import { Scheduler, type SchedulerOptions } from "./scheduler.ts";

const VOTE_FILE = "run-votes.json";

/**
 * Reads this node's votes on scheduled runs from `dir`, the directory with the cluster's persistent state.
 */
export function openRunVotes(dir: string): Promise<RunVotes> {
  return RunVotes.open(`${dir}/${VOTE_FILE}`);
}

export interface SchedulesOptions extends
  Pick<SchedulerOptions, "spawn" | "runService" | "stop">,
  Pick<
    ScheduleServiceOptions,
    "lockName" | "pinIfPrivileged" | "checkSharing" | "workloadSecrets" | "scheduleClock"
  > {
  config: AgentConfig;
  nodeId: string;
  schedules: ScheduleRecords;
  runVotes: RunVotes;
  cluster: Cluster;
  network: PeerNetwork;
  log: Log;
}

/** Starts the scheduler, which spawns workloads when their schedules are due, and opens the service that creates schedules. */
export function openSchedules(options: SchedulesOptions): Feature & { scheduler: Scheduler } {
  const {
    config,
    nodeId,
    schedules,
    runVotes,
    network,
    spawn,
    stop,
    lockName,
    pinIfPrivileged,
    checkSharing,
    workloadSecrets,
    scheduleClock,
    log,
  } = options;
  const { core, events, recordSync, signal, afterLeave } = options.cluster;
  const electors = new Electors({
    nodeId,
    config: config.cluster,
    core,
    network,
    runVotes,
    scheduleClock,
    log,
  });
  const scheduler = afterLeave.use(
    new Scheduler({
      nodeId,
      nodeName: config.nodeName,
      schedules,
      electors,
      recordSync,
      core,
      spawn,
      runService: options.runService,
      stop,
      events,
      scheduleClock,
      signal,
      log,
    }),
  );
  return {
    scheduler,
    clientApis: [clientApi(ScheduleService, {
      methods: scheduleService({
        schedules,
        lockName,
        pinIfPrivileged,
        checkSharing,
        scheduleClock,
        workloadSecrets,
        newId,
      }),
      access: {
        // Tokens with a limited scope may not create schedules, because the scope is not checked when a
        // scheduled run starts.
        create: {
          ...changes("operate", "cron", "timeZone", "allowsSharedWrites"),
          isOverridable: true,
          stores: "create the schedule",
        },
      },
    })],
    peerApis: [peerApi(RunVoteService, { methods: runVotes.service(scheduleClock) })],
    recordKinds: {
      schedule({ name: id, value }) {
        const { cron, request } = fromBinary(ScheduleRecordSchema, value);
        const { name, imageRef, env } = request!;
        const remedy = env.length > 0
          ? `${commandLine`hypercore stop ${id}`}, and spawn it with new variables`
          : undefined;
        return { name, detail: `${name && `${name}: `}${imageRef} at "${cron}"`, remedy };
      },
    },
  };
}
