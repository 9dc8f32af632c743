import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import { TroubleSchema, type Webhook, WebhookSchema } from "../../../proto/gen/hypercore/v1/alert_pb.ts";
import { sha256Hex } from "../../../runtime/lib/digests.ts";
import type { Records } from "../../cluster/records/records.ts";
import type { RecordKey } from "../../cluster/records/core/kinds.ts";
import type { Alert, Problem } from "./alert_plan.ts";
import { identityOf } from "../check/core/finding.ts";

const SETTINGS = "webhook/settings";
const PROBLEM = "webhook/problem";
/**
 * Key prefix of the cluster records of the problems that were reported to the webhook. Each problem has its
 * own record, so that the reports from both sides of a partition are kept when it heals.
 */
const REPORTED = "alert/";

/**
 * The webhook settings and the problems that were reported to the webhook, stored as records on all members.
 */
export class AlertRecords {
  readonly #records: Records;

  constructor(records: Records) {
    this.#records = records;
  }

  webhook(): Webhook | undefined {
    const record = this.#records.get(SETTINGS);
    return record && fromBinary(WebhookSchema, this.#records.open(record));
  }

  /** Sets or removes the webhook. A new webhook receives alerts for all current problems. */
  async setWebhook(webhook: Webhook | undefined): Promise<void> {
    if (webhook === undefined) await this.#records.remove(SETTINGS);
    else await this.#records.put(SETTINGS, toBinary(WebhookSchema, webhook), { isSecret: true });
    await Promise.all(this.#records.list(REPORTED).map(({ key }) => this.#records.remove(key)));
    await this.setProblem("");
  }

  reported(): Problem[] {
    return this.#records.list(REPORTED).map(({ value }) => fromBinary(TroubleSchema, value!));
  }

  async markReported(alerts: readonly Alert[]): Promise<void> {
    await Promise.all(alerts.map(({ state, ...problem }) => {
      const key: RecordKey = `${REPORTED}${sha256Hex(identityOf(problem)).slice(0, 32)}`;
      if (state === "resolved") return this.#records.remove(key);
      return this.#records.put(key, toBinary(TroubleSchema, create(TroubleSchema, problem)));
    }));
  }

  /** Returns why the latest webhook message could not be delivered; empty if it was delivered. */
  problem(): string {
    return new TextDecoder().decode(this.#records.get(PROBLEM)?.value);
  }

  async setProblem(problem: string): Promise<void> {
    if (problem !== this.problem()) await this.#records.put(PROBLEM, new TextEncoder().encode(problem));
  }
}
