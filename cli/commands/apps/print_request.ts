import { Buffer } from "node:buffer";
import { create, toJsonString } from "@bufbuild/protobuf";
import { MAX_MESSAGE_BYTES } from "../../../agent/api/call_limits.ts";
import { type Application, DeployRequestSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import type { ComposeApplication } from "../../compose/types.ts";
import { exitCode, UsageError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { printable } from "../../output/mod.ts";
import { grantConsent } from "./consent/mod.ts";
import { consentParagraph, reviewConsent } from "./consent/review.ts";
import type { DeployOptions } from "./deployment/deployment.ts";
import { bindsOf } from "./mounts/binds.ts";
import { belongsToNode } from "../../../agent/spec/host/system_paths.ts";
import { NotePrinter } from "./deployment/notes.ts";
import type { Paragraph } from "./deployment/question.ts";
import { planMountsOffline } from "./mounts/mod.ts";
import type { CopyPlan } from "./mounts/copies.ts";

/**
 * Runs `hypercore deploy --print-request`. Prints a project as a `DeployRequest` in JSON, without calling an
 * agent. Throws {@linkcode UsageError} if deploying the project needs more than that one request. Also throws
 * like {@linkcode grantConsent}.
 */
export async function printRequest(
  project: ComposeApplication,
  options: DeployOptions & { services: string[]; recreated: string[] },
  io: Io,
): Promise<number> {
  const action = `Cannot print "${project.application.name}" as a request`;
  const plan = await planMountsOffline(project, action);
  const json = requestJson(project.application, options);
  const blockers = blockersOf(project, { ...options, plan });
  if (Buffer.byteLength(json) > MAX_MESSAGE_BYTES) {
    blockers.push(`it has more than ${MAX_MESSAGE_BYTES} bytes as JSON (put its files into an image)`);
  }
  if (blockers.length > 0) {
    const reasons = printable(blockers.join("; "), Infinity);
    throw new UsageError(`${action}: ${reasons}. "hypercore up" can deploy it without these changes`);
  }
  const notes = new NotePrinter({ io, isVerbose: options.verbose });
  await notes.print(project.notes);
  await notes.summarize();
  const consent = await reviewConsent(project, { options, io });
  const paragraphs = [{ ...consentParagraph(consent), isOnce: true }, printedFiles(project.application)];
  await grantConsent([{ ...consent, granted: undefined }], { paragraphs, options, action, io });
  await io.out(json);
  return exitCode.ok;
}

function requestJson(
  { name, services, contents, merge }: Application,
  options: Parameters<typeof printRequest>[1],
): string {
  const request = create(DeployRequestSchema, {
    // Send only these fields of the application. This omits the copy of the project's files that a deployment
    // stores for `hypercore checkout`, because `.env` can contain secrets that no service uses.
    application: { name, services, contents, merge },
    services: options.services,
    recreated: options.recreated,
    backup: options.backup,
    copies: options.copies,
    minCopies: options.minCopies,
    pullPolicy: options.pull,
    keepsBuilds: options.build === false,
    allowsSharedWrites: Boolean(options.yes),
    dryRun: options.dryRun,
  });
  return `${toJsonString(DeployRequestSchema, request, { prettySpaces: 2 })}\n`;
}

/**
 * Returns the reasons why the project cannot be deployed with a single API request and needs the CLI, for
 * example to build an image. Each reason includes a remedy.
 */
function blockersOf(
  { application, builds }: ComposeApplication,
  { build, plan }: DeployOptions & { plan: CopyPlan },
): string[] {
  const built = application.services.filter(({ template }) =>
    build !== false && builds.some(({ image }) => image === template.imageRef)
  );
  const paths = new Set([
    ...plan.mounts.filter(({ mount }) => mount !== undefined).map(({ path }) => path),
    ...bindsOf(application.services).map(({ path }) => path).filter((path) => !belongsToNode(path)),
  ]);
  return [
    ...built.map(({ name }) =>
      `service "${name}" needs a build (push its image, and replace "build" by "image")`
    ),
    ...[...paths].map((path) => `it mounts ${path} (use a named volume, or a config)`),
  ];
}

/**
 * Returns the part of the confirmation prompt that lists the files whose contents `--print-request` would
 * print. The files may contain secrets, which CI logs do not mask when they are base64-encoded.
 */
function printedFiles({ services }: Application): Paragraph {
  const lines = services.flatMap(({ name, template }) =>
    template.files.filter(({ record }) => record.startsWith("content/"))
      .map(({ target }) => `! prints the content of ${printable(target, Infinity)} (${name})\n`)
  );
  return { text: lines.join(""), needsConsent: lines.length > 0, isOnce: true };
}
