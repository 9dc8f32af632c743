import { toJsonString } from "@bufbuild/protobuf";
import { decodeText, UNDECODED, UNDECODED_REASON } from "../../../runtime/lib/text_files/decode.ts";
import {
  AlertService,
  type WebhookStatus,
  WebhookStatusSchema,
} from "../../../proto/gen/hypercore/v1/alert_pb.ts";
import { connectApi } from "../../client/mod.ts";
import { exitCode, UsageError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { formatLines } from "../../output/mod.ts";
import { readValue } from "../secrets/secret.ts";

type Options = ClientOptions & { json?: true };

/**
 * Runs `hypercore webhook set`. Reads the URL of the alert webhook from the user, and stores it in the
 * cluster. The option `after` is in milliseconds.
 */
export async function webhookSet(options: Options & { after: number }, io: Io): Promise<void> {
  const url = decodeText(await readValue("the webhook's URL", io)).trim();
  if (url.includes(UNDECODED)) throw new UsageError(`the webhook's URL ${UNDECODED_REASON}`);
  const api = connectApi(options, io);
  const status = await api.client(AlertService).setWebhook({
    url,
    afterSeconds: Math.round(options.after / 1000),
  })
    .catch(api.failure("Cannot set the webhook"));
  await io.out(statusText(status, options));
}

/**
 * Runs `hypercore webhook status`. Fails if no webhook is set, or if the latest message was not delivered.
 */
export async function webhookStatus(options: Options, io: Io): Promise<number> {
  const api = connectApi(options, io);
  const status = await api.client(AlertService).getWebhook({}).catch(api.failure("Cannot show the webhook"));
  await io.out(statusText(status, options));
  return status.problem === "" ? exitCode.ok : exitCode.failed;
}

/** Runs `hypercore webhook remove`. */
export async function webhookRemove(options: Options, io: Io): Promise<void> {
  const api = connectApi(options, io);
  await api.client(AlertService).removeWebhook({}).catch(api.failure("Cannot remove the webhook"));
  await io.out(options.json ? "{}\n" : "no webhook is set now\n");
}

function statusText(status: WebhookStatus, { json }: Options): string {
  if (json) {
    return `${toJsonString(WebhookStatusSchema, status, { alwaysEmitImplicit: true, prettySpaces: 2 })}\n`;
  }
  return formatLines([
    `${status.sender} reports problems that last ${status.afterSeconds}s`,
    status.problem || "the last message was delivered",
    ...status.reported.map(({ topic, subject, text }) => `reported: ${topic} ${subject}: ${text}`),
  ]);
}
