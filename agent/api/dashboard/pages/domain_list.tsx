import type { DomainStatus } from "../../../../proto/gen/hypercore/v1/certificate_pb.ts";
import { ActionButton } from "../components/action.tsx";
import { api } from "../api.ts";
import { caller } from "../caller.ts";
import type { Cluster } from "../cluster.ts";
import { formatDuration } from "../format.ts";
import { previewOf } from "../components/preview.tsx";
import { Status } from "../components/status.tsx";
import { type Column, Table } from "../components/table.tsx";
import { useFetched } from "../components/use_fetched.ts";

/** How often the list of domains is refreshed to show renewed certificates, in milliseconds. */
const REFRESH_MS = 30_000;

/** Domains of workloads, and their certificates. */
export function DomainList({ cluster }: { cluster: Cluster }) {
  const nowMs = cluster.agentTime(Date.now());
  const version = `${cluster.workloads.size} ${Math.floor(nowMs / REFRESH_MS)}`;
  const { value, problem } = useFetched(
    async (signal) => (await api.certificates.list({}, { signal })).domains,
    version,
  );
  const columns: Column<DomainStatus>[] = [
    {
      title: "Domain",
      value: (item) => item.name,
      cell: (item) =>
        item.used
          ? <a href={`https://${item.name}`} rel="noreferrer" target="_blank">{item.name}</a>
          : item.name,
    },
    {
      title: "Certificate",
      value: (item) => Number(item.notAfterMs),
      cell: (item) => {
        const leftMs = Number(item.notAfterMs) - nowMs;
        if (item.notAfterMs === 0n) {
          return <Status status="none" tone={item.problem === "" ? "busy" : "bad"} />;
        }
        if (leftMs <= 0) return <Status status="expired" tone="bad" />;
        return (
          <Status
            status={`valid for ${formatDuration(leftMs)}`}
            tone={item.problem === "" ? "good" : "warn"}
          />
        );
      },
    },
    { title: "Issuer", value: (item) => item.issuer, cell: (item) => item.issuer || "–" },
    {
      title: "Renewal",
      value: (item) => Number(item.renewsAtMs),
      cell: (item) =>
        !item.used || item.renewsAtMs === 0n ? "–" : `in ${formatDuration(Number(item.renewsAtMs) - nowMs)}`,
    },
    { title: "Problem", cell: (item) => item.problem && <span class="bad">{item.problem}</span> },
  ];
  if (caller.may("CertificateService/Renew")) {
    columns.push({
      title: "Action",
      cell: ({ name, used }) =>
        used && (
          <ActionButton
            label="Renew"
            needs="CertificateService/Renew"
            title={`Order a new certificate for ${name}?`}
            confirm="Renew"
            preview={previewOf((_form, call) => api.certificates.previewRenewal({ name }, call))}
            run={async (_form, { call }) => {
              await api.certificates.renew({ name }, call);
              return `The certificate for ${name} is ordered`;
            }}
          />
        ),
    });
  }
  return (
    <>
      <h1>Domains</h1>
      {problem && <p class="problem" role="alert">{problem}</p>}
      {value && (
        <Table
          caption="Domains"
          columns={columns}
          items={value}
          keyOf={(item) => item.name}
          textOf={(item) => `${item.name} ${item.issuer}`}
          empty={<p>No workload {caller.scope !== "" && `of “${caller.scope}” `}has a domain of its own.</p>}
        />
      )}
    </>
  );
}
