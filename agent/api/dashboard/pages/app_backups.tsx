import { useState } from "preact/hooks";
import type { AppMoment } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { api } from "../api.ts";
import type { Cluster } from "../cluster.ts";
import { ActionButton } from "../components/action.tsx";
import { useFetched, usePeriod } from "../components/use_fetched.ts";
import { formatTime } from "../format.ts";
import { volumeTitleIn } from "./volume_title.ts";
import { backupWarnings, restoreWarnings } from "../outcomes.ts";
import { consentOf, previewOf } from "../components/preview.tsx";

/**
 * How often the list of an application's backups is refreshed to show new scheduled ones, in milliseconds.
 */
const REFRESH_MS = 30_000;

/** Backups of an application, the newest first, with the actions of `hypercore backup` and `hypercore restore`. */
export function AppBackups({ cluster, application }: { cluster: Cluster; application: string }) {
  const [madeAtMs, setMadeAtMs] = useState<bigint>();
  const { value, problem, isDenied } = useFetched(
    (signal) => api.apps.listBackups({ application }, { signal }),
    `${madeAtMs} ${usePeriod(REFRESH_MS)}`,
  );
  const listed = useFetched((signal) => api.volumes.list({}, { signal }), value?.moments.at(-1)?.atMs);
  const titleOf = (name: string) =>
    value?.coveredFolders[name] ?? volumeTitleIn(listed.value?.volumes ?? [], name);
  // Hide the section if the client's token may not list backups.
  if (isDenied) return null;
  return (
    <section>
      <h2>Backups</h2>
      <ActionButton
        label="Back up"
        needs="AppService/Backup"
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
            nowMs={cluster.agentTime(Date.now())}
            restorePoint={{
              ...restorePoint,
              volumes: restorePoint.volumes.map(titleOf),
            }}
          />
        ))}
      </ol>
    </section>
  );
}

function RestorePoint(
  { application, nowMs, restorePoint: { atMs, volumes, nodes, isLost } }: {
    application: string;
    nowMs: number;
    restorePoint: AppMoment;
  },
) {
  const date = new Date(Number(atMs));
  const time = formatTime(Number(atMs), nowMs);
  return (
    <li>
      <div class="head">
        <span>{volumes.join(", ")} on {nodes.join(", ")}</span>
        <time dateTime={date.toISOString()}>{time}</time>
        {isLost ? <span class="problem">Cannot be restored: a backup file is damaged</span> : (
          <ActionButton
            label="Restore"
            needs="AppService/Restore"
            isDestructive
            title={`Restore the data of ${application} from the backup of ${time}?`}
            confirm={`Restore ${application}`}
            preview={previewOf((_form, call) => api.previews.restore({ application, atMs }, call))}
            run={async (_form, { plan, call }) => {
              const done = await api.apps.restore({ application, atMs: plan.atMs, ...consentOf(plan) }, call);
              return {
                text: `${application} was restored from the backup of ${time}`,
                warnings: restoreWarnings(done),
              };
            }}
          />
        )}
      </div>
    </li>
  );
}
