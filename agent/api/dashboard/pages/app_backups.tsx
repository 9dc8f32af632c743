import { useState } from "preact/hooks";
import type { AppMoment } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { api } from "../api.ts";
import { ActionButton } from "../components/action.tsx";
import { useFetched, usePeriod } from "../components/use_fetched.ts";
import { backupWarnings, restoreWarnings } from "../outcomes.ts";
import { consentOf, previewOf } from "../components/preview.tsx";

/**
 * How often the list of an application's backups is refreshed to show new scheduled ones, in milliseconds.
 */
const REFRESH_MS = 30_000;

/** Backups of an application, the newest first, with the actions of `hypercore backup` and `hypercore restore`. */
export function AppBackups({ application }: { application: string }) {
  const [madeAtMs, setMadeAtMs] = useState<bigint>();
  const { value, problem, isDenied } = useFetched(
    (signal) => api.apps.listBackups({ application }, { signal }),
    `${madeAtMs} ${usePeriod(REFRESH_MS)}`,
  );
  // Hide the section if the client's token may not list backups, as is the case for scoped tokens.
  if (isDenied) return null;
  return (
    <section>
      <h2>Backups</h2>
      <ActionButton
        label="Back up"
        icon="disk"
        title={`Back up ${application}?`}
        confirm="Back up now"
        preview={previewOf((_form, call) => api.previews.backup({ application }, call))}
        run={async (_form, { call }) => {
          const done = await api.apps.backup({ application }, call);
          const { atMs, nodes } = done.moment!;
          setMadeAtMs(atMs);
          return {
            text: `${application} is backed up on ${nodes.join(", ")}`,
            warnings: backupWarnings(done),
          };
        }}
      />
      {problem && <p class="problem" role="alert">{problem}</p>}
      {value?.unreachable.map((reason) => <p key={reason} class="problem">Backups may be missing: {reason}
      </p>)}
      {value?.hasOffsiteTarget && (
        <p>
          <code>{commandLine`hypercore backup list ${application} --offsite`}</code>{" "}
          lists its offsite backups.
        </p>
      )}
      <ol class="revisions">
        {value?.moments.toReversed().map((restorePoint) => (
          <RestorePoint
            key={String(restorePoint.atMs)}
            application={application}
            restorePoint={{
              ...restorePoint,
              volumes: restorePoint.volumes.map((name) => value.coveredFolders[name] ?? name),
            }}
          />
        ))}
      </ol>
    </section>
  );
}

function RestorePoint(
  { application, restorePoint: { atMs, volumes, nodes, isLost } }: {
    application: string;
    restorePoint: AppMoment;
  },
) {
  const date = new Date(Number(atMs));
  return (
    <li>
      <div class="head">
        <span>{volumes.join(", ")} on {nodes.join(", ")}</span>
        <time dateTime={date.toISOString()}>{date.toLocaleString()}</time>
        {isLost ? <span class="problem">Cannot be restored: a backup file is damaged</span> : (
          <ActionButton
            label="Restore"
            isDestructive
            title={`Restore the data of ${application} from the backup of ${date.toLocaleString()}?`}
            confirm={`Restore ${application}`}
            preview={previewOf((_form, call) => api.previews.restore({ application, atMs }, call))}
            run={async (_form, { plan, call }) => {
              const done = await api.apps.restore({ application, atMs: plan.atMs, ...consentOf(plan) }, call);
              return {
                text: `${application} was restored from the backup of ${date.toLocaleString()}`,
                warnings: restoreWarnings(done),
              };
            }}
          />
        )}
      </div>
    </li>
  );
}
