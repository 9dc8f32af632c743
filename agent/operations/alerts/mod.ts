/**
 * Alerts: a webhook that reports when `hypercore check` finds a problem, and when the problem is resolved.
 * Each alert is sent once per cluster. The live node that comes first in a fixed order of all nodes sends it
 * (notifier.ts), and all members store what was reported (alert_records.ts). See
 * docs/explanations/cluster.md.
 */

import type { ServiceImpl } from "@connectrpc/connect";
import { AlertService } from "../../../proto/gen/hypercore/v1/alert_pb.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { repeat } from "../../../runtime/lib/repeat.ts";
import type { Cluster } from "../../cluster/state/mod.ts";
import type { AgentConfig } from "../../config.ts";
import type { NodeSettings } from "../../settings/mod.ts";
import type { Records } from "../../cluster/records/records.ts";
import { changes, clientApi, READ } from "../../rpc/access.ts";
import type { Feature } from "../../rpc/mod.ts";
import { AlertRecords } from "./alert_records.ts";
import { CHECK_INTERVAL_MS, Notifier, type NotifierOptions } from "./notifier.ts";
import type { FindingList } from "../check/list/finding_list.ts";
import { payloadOf, post } from "./webhook.ts";

export interface AlertsOptions {
  config: AgentConfig;
  settings: NodeSettings;
  nodeId: string;
  cluster: Cluster;
  records: Records;
  list: Pick<FindingList, "assess" | "answers">;
  log: Log;
}

/** Opens the alert service. Reporting begins when the returned feature is started. */
export function openAlerts(options: AlertsOptions): Feature & { notifier: Notifier } {
  const { config, nodeId, list, log } = options;
  const { core, view, recordSync, signal } = options.cluster;
  const senderId = () => core.lockManagers("webhook", 1).at(0) ?? nodeId;
  const shared = {
    records: new AlertRecords(options.records),
    origin: () => ({
      cluster: options.settings.current.baseDomain,
      node: config.nodeName,
      headcount: core.headcount,
      answers: list.answers(),
    }),
  };
  const notifier = new Notifier({
    ...shared,
    assessment: () => list.assess(),
    isSender: () => !signal.aborted && senderId() === nodeId && !recordSync.isBehind,
    steadyMs: () => performance.now(),
    signal,
    log,
  });
  const stack = new AsyncDisposableStack();
  return {
    notifier,
    clientApis: [clientApi(AlertService, {
      methods: alertService({ ...shared, sender: () => view.node(senderId()).name }),
      access: {
        getWebhook: READ,
        setWebhook: changes("admin"),
        removeWebhook: changes("admin"),
      },
    })],
    recordKinds: { "webhook/settings": () => ({ remedy: "hypercore webhook set, with a new URL" }) },
    start() {
      stack.use(repeat(() => notifier.look(), { everyMs: CHECK_INTERVAL_MS }));
    },
    [Symbol.asyncDispose]: () => stack.disposeAsync(),
  };
}

function alertService(
  { records, origin, sender }: Pick<NotifierOptions, "records" | "origin"> & {
    sender: () => string;
  },
): ServiceImpl<typeof AlertService> {
  const getWebhook = () => {
    const webhook = records.webhook();
    if (webhook === undefined) {
      throw cannot("find a webhook", "not-found", 'set one with "hypercore webhook set"');
    }
    return {
      afterSeconds: webhook.afterSeconds,
      sender: sender(),
      problem: records.problem(),
      reported: records.reported(),
    };
  };
  return {
    getWebhook,
    async setWebhook(webhook, { signal }) {
      if (!/^https?:$/.test(URL.parse(webhook.url)?.protocol ?? "")) {
        throw cannot("set the webhook", "invalid", "give a URL that begins with https:// or http://");
      }
      await post(webhook.url, { payload: payloadOf([], origin()), signal });
      await records.setWebhook(webhook);
      return getWebhook();
    },
    async removeWebhook() {
      await records.setWebhook(undefined);
      return {};
    },
  };
}
