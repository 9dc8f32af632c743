/**
 * `hypercore webhook`, which reports failures and recoveries to a chat or another program.
 * One webhook serves the whole cluster.
 * Its URL is a secret, so it comes from the terminal or standard input, never from an argument.
 */

import type { Command } from "@commander-js/extra-typings";
import type { Finish } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { clientCommand, jsonOption, parsed } from "../../options/mod.ts";
import { parseDuration } from "../../parse/duration.ts";

/** Adds the commands for the webhook. */
export function addWebhookCommands(program: Command, io: Io, finish: Finish): void {
  const commands = () => import("./webhook.ts");
  const webhook = program.command("webhook").description("report failures and recoveries to a URL");
  clientCommand(webhook, "set").description("read the URL from standard input, test it, and store it")
    .addOption(
      parsed(
        "--after <time>",
        "report only problems that last this long",
        (text) => parseDuration(text, { minMs: 1_000, maxMs: 86_400_000 }),
      ).default(30_000, "30s"),
    )
    .addOption(jsonOption())
    .action(async (options) => finish(await (await commands()).webhookSet(options, io)));
  clientCommand(webhook, "status").description(
    "show what was reported; fails if the last message was not delivered",
  )
    .addOption(jsonOption())
    .action(async (options) => finish(await (await commands()).webhookStatus(options, io)));
  clientCommand(webhook, "remove").description("stop reporting, and forget the URL")
    .addOption(jsonOption())
    .action(async (options) => finish(await (await commands()).webhookRemove(options, io)));
}
