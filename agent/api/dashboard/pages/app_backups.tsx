import { create } from "@bufbuild/protobuf";
import { useState } from "preact/hooks";
import type { AppMoment } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { QuestionSchema } from "../../../../proto/gen/hypercore/v1/preview_pb.ts";
import { tagOf } from "../../../../runtime/lib/error_tags.ts";
import { api } from "../api.ts";
import { caller } from "../caller.ts";
import type { Cluster } from "../cluster.ts";
import { ActionButton } from "../components/action.tsx";
import { useFetched, usePeriod } from "../components/use_fetched.ts";
import { formatTime } from "../format.ts";
import { volumeTitleIn } from "../volume_title.ts";
import { backupWarnings, restoreWarnings } from "../outcomes.ts";
import { consentOf, previewOf } from "../components/preview.tsx";

/**
 * How often the list of an application's backups is refreshed to show new scheduled ones, in milliseconds.
 */
const REFRESH_MS = 30_000;
/** The same for offsite backups. The interval is long because the agent must open the repository at the target. */
const OFFSITE_REFRESH_MS = 300_000;
const LOWER_MINIMUM = create(QuestionSchema, {
  text: "Restore with one copy?",
  explanation:
    "Too few nodes have room for the data. With one copy, one node's failure can lose confirmed writes. " +
    "The other copies are made once there is room.",
  field: "acceptsLowerMinimum",
});

/** Backups of an application, the newest first, with the actions of `hypercore backup` and `hypercore backup restore`. */
export function AppBackups({ cluster, application }: { cluster: Cluster; application: string }) {
  const [madeAtMs, setMadeAtMs] = useState<bigint>();
  const [wantsOffsite, setWantsOffsite] = useState(false);
  const { value, problem, isDenied } = useFetched(
    (signal) => api.apps.listBackups({ application }, { signal }),
    `${madeAtMs} ${usePeriod(REFRESH_MS)}`,
  );
  const listed = useFetched((signal) => api.volumes.list({}, { signal }), value?.moments.at(-1)?.atMs);
  const titleOf = (name: string) =>
    value?.coveredFolders[name] ?? volumeTitleIn(listed.value?.volumes ?? [], name);
  // On a single machine, the owner backs up the whole cluster instead of one application.
  const canBackUp = !value?.isOnlyOffsite || caller.scope !== "";
  const view = { application, titleOf, nowMs: cluster.agentTime(Date.now()) };
  // Hide the section if the client's token may not list backups.
  if (isDenied) return null;
  return (
    <section>
      <h2>Backups</h2>
      {canBackUp && (
        <ActionButton
          label="Back up"
          needs="AppService/Backup"
          icon="disk"
          title={`Back up ${application}?`}
          confirm="Back up now"
          preview={previewOf((_form, call) => api.previews.backup({ application }, call))}
          run={async (_form, { call }) => {
            const done = await api.apps.backup({ application, acceptsUnprotectedPaths: true }, call);
            const { atMs, nodes } = done.moment!;
            setMadeAtMs(atMs);
            return {
              text: `${application} is backed up ${placeOf(nodes)}`,
              warnings: backupWarnings(done),
            };
          }}
        />
      )}
      {problem && <p class="problem" role="alert">{problem}</p>}
      {value?.unreachable.map((reason) => (
        <p key={reason} class="problem">Backups may be missing: {reason}</p>
      ))}
      <RestorePoints {...view} moments={value?.moments ?? []} />
      {value?.hasOffsiteTarget && (
        wantsOffsite || value.isOnlyOffsite
          ? <OffsiteBackups {...view} madeAtMs={madeAtMs} />
          : <button type="button" onClick={() => setWantsOffsite(true)}>Show offsite backups</button>
      )}
    </section>
  );
}

interface View {
  application: string;
  nowMs: number;
  /** Returns the name under which the user knows a volume. */
  titleOf: (volume: string) => string;
}

/** `madeAtMs` is the time of the last backup that the user has made on this page. */
function OffsiteBackups({ madeAtMs, ...view }: View & { madeAtMs?: bigint }) {
  const { value, problem } = useFetched(
    (signal) => api.apps.listBackups({ application: view.application, offsite: true }, { signal }),
    `${madeAtMs} ${usePeriod(OFFSITE_REFRESH_MS)}`,
  );
  return (
    <>
      <h3>Offsite backups</h3>
      {caller.scope === "" && (
        <p>
          <code>hypercore backup offsite backup</code> backs up the whole cluster now.
        </p>
      )}
      {problem && <p class="problem" role="alert">{problem}</p>}
      {value === undefined && problem === undefined && <p>Reading the offsite target…</p>}
      {value?.moments.length === 0 && <p>No offsite backup has the data of {view.application}.</p>}
      <RestorePoints {...view} moments={value?.moments ?? []} offsite />
    </>
  );
}

function RestorePoints({ moments, ...view }: View & { moments: readonly AppMoment[]; offsite?: boolean }) {
  return (
    <ol class="revisions">
      {moments.toReversed().map((each) => (
        <RestorePoint key={String(each.atMs)} restorePoint={each} {...view} />
      ))}
    </ol>
  );
}

function RestorePoint(
  { application, nowMs, titleOf, offsite, restorePoint: { atMs, volumes, nodes, isLost } }: View & {
    restorePoint: AppMoment;
    offsite?: boolean;
  },
) {
  // Only an attempt finds out that no other node has room. The open dialog then fetches a new plan, which asks.
  let lacksRoom = false;
  const date = new Date(Number(atMs));
  const time = formatTime(Number(atMs), nowMs);
  return (
    <li>
      <div class="head">
        <span>{volumes.map(titleOf).join(", ")} {placeOf(nodes)}</span>
        <time dateTime={date.toISOString()}>{time}</time>
        {isLost ? <span class="problem">Cannot be restored: a backup file is damaged</span> : (
          <ActionButton
            label="Restore"
            needs="AppService/Restore"
            isDestructive
            title={`Restore the data of ${application} from the backup of ${time}?`}
            confirm={`Restore ${application}`}
            preview={previewOf(async (_form, call) => {
              const plan = await api.previews.restore({ application, atMs, offsite }, call);
              if (lacksRoom) plan.questions.push(LOWER_MINIMUM);
              lacksRoom = false;
              return plan;
            })}
            run={async (_form, { plan, call }) => {
              const request = { application, atMs: plan.atMs, offsite, ...consentOf(plan) };
              const done = await api.apps.restore(request, call).catch((error) => {
                lacksRoom = tagOf(error) === "lower-minimum";
                throw error;
              });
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

/** Says where a restore point is stored. An offsite one is on no node. */
function placeOf(nodes: readonly string[]): string {
  return nodes.length === 0 ? "offsite" : `on ${nodes.join(", ")}`;
}
