/**
 * `hypercore webhook`, which reports failures and recoveries to a chat or another program.
 * One webhook serves the whole cluster.
 * Its URL is a secret, so it comes from the terminal or standard input, never from an argument.
 */

import type { Command } from "@commander-js/extra-typings";
import type { Finish } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { clientCommand, jsonOption, lazyAction, parsed } from "../../options/mod.ts";
import { parseDuration } from "../../parse/duration.ts";

/** Adds the commands for the webhook. */
export function addWebhookCommands(program: Command, io: Io, finish: Finish): void {
  const commands = () => import("./webhook.ts");
  const webhook = program.command("webhook").description(
    "send notifications of failures and recoveries to a URL",
  );
  clientCommand(webhook, "set").description(
    "set the webhook URL, which is read from standard input and tested first",
  )
    .addOption(
      parsed(
        "--after <time>",
        "notify only about problems that last at least this long",
        (text) => parseDuration(text, { minMs: 1_000, maxMs: 86_400_000 }),
      ).default(30_000, "30s"),
    )
    .addOption(jsonOption())
    .action(lazyAction(async () => (await commands()).webhookSet, { io, finish }));
  clientCommand(webhook, "status").description(
    "show what the webhook has reported; exits with 1 if the last notification was not delivered",
  )
    .addOption(jsonOption())
    .action(lazyAction(async () => (await commands()).webhookStatus, { io, finish }));
  clientCommand(webhook, "remove").description("stop sending notifications, and delete the webhook URL")
    .addOption(jsonOption())
    .action(lazyAction(async () => (await commands()).webhookRemove, { io, finish }));
}
