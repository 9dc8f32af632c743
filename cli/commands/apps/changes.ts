import { EARLIER_IMAGE } from "../../../agent/apps/validation/consent.ts";
import { parseServiceName } from "../../../agent/spec/replica_name.ts";
import { AppService } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { connectApi } from "../../client/mod.ts";
import { UsageError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { type ClientOptions, type ConsentOptions, requireId } from "../../options/mod.ts";
import type { MountData } from "../../parse/mounts.ts";
import { orUsageError, parseServiceScale, type ServiceScale } from "../../parse/values.ts";
import { withRollbackGrants } from "./consent/withdrawal.ts";
import { NotePrinter } from "./deployment/notes.ts";
import { withChangeConsent } from "./rollout/change_consent.ts";
import { followRollout, type Rollout } from "./rollout/rollout.ts";
import { findProject, type Lookup, resolveApplication, resolveName } from "../../current_project/mod.ts";

type Options = ClientOptions & { verbose?: true; json?: true };

/**
 * Runs `hypercore rollback [APP] [REVISION]`. Deploys an earlier revision of the application again, and
 * follows its rollout.
 */
export async function rollback(
  given: string | undefined,
  number: number | undefined,
  options: Options & { mountData?: MountData[]; yes?: true },
  io: Io,
): Promise<number> {
  const isRevision = number === undefined && /^[1-9][0-9]{0,8}$/.test(given ?? "") &&
    await findProject({ options, io }) !== undefined;
  const revision = isRevision ? Number(given) : number;
  const application = await resolveApplication(isRevision ? undefined : given, { options, io });
  const api = connectApi(options, io);
  const action = `Cannot roll back "${application}"`;
  // Going back is the purpose of this command, so its `--yes` covers the earlier image too.
  const answers = { yes: options.yes, grant: options.yes && [EARLIER_IMAGE] };
  const rollBackTo = (revision: bigint) => {
    const request = { application, revision, choices: options.mountData };
    return withChangeConsent(
      (consent) =>
        follow(
          {
            api,
            application,
            action,
            call: (callOptions) => api.client(AppService).rollback({ ...request, ...consent }, callOptions),
          },
          { options, io },
        ),
      { action, options: answers, io },
    );
  };
  const command = { application, revision: BigInt(revision ?? 0), api, action, options, io };
  return await withRollbackGrants(rollBackTo, command);
}

/** Runs `hypercore scale [APP/]SERVICE=N…`. */
export async function scale(
  words: readonly string[],
  options: Options & { yes?: true },
  io: Io,
): Promise<number> {
  const services = await Promise.all(words.map((word) => scaleOf(word, { options, io })));
  const { application } = services[0];
  const other = services.find((each) => each.application !== application);
  if (other !== undefined) {
    throw new UsageError(
      `"${application}" and "${other.application}" are different applications; scale one at a time`,
    );
  }
  const api = connectApi(options, io);
  const replicas = Object.fromEntries(services.map(({ service, replicas }) => [service, replicas]));
  const action = `Cannot scale "${application}"`;
  const request = { application, replicas };
  return await withChangeConsent(
    (consent) =>
      follow(
        {
          api,
          application,
          action,
          call: (callOptions) => api.client(AppService).scale({ ...request, ...consent }, callOptions),
        },
        { options, io },
      ),
    { action, options, io },
  );
}

async function scaleOf(word: string, lookup: Lookup): Promise<ServiceScale> {
  const [name, ...count] = word.split("=");
  const text = [await resolveName(name, lookup), ...count].join("=");
  return orUsageError(() => parseServiceScale(text));
}

/** Runs `hypercore update ID --image REF`, which changes the image of a workload or service by a rollout. */
export async function update(
  given: string | undefined,
  options: Options & ConsentOptions & { id?: string; image: string },
  io: Io,
): Promise<number> {
  const id = requireId(await resolveName(given ?? options.id, { options, io }));
  const api = connectApi(options, io);
  const action = `Cannot update "${id}"`;
  return await withChangeConsent(
    (consent) =>
      follow(
        {
          api,
          application: parseServiceName(id)?.application ?? id,
          action,
          call: (callOptions) =>
            api.client(AppService).update({ id, imageRef: options.image, ...consent }, callOptions),
        },
        { options, io },
      ),
    { action, options, io },
  );
}

/**
 * Prints the progress of a rollout until it ends, in the format that `--json` and `--verbose` select. Returns
 * the exit code.
 */
async function follow(rollout: Rollout, { options, io }: { options: Options; io: Io }): Promise<number> {
  const notes = new NotePrinter({ io, isVerbose: options.verbose });
  const code = await followRollout({ ...rollout, json: options.json, notes }, io);
  await notes.summarize();
  return code;
}
