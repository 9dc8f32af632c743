import type { AppState } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { Cluster } from "../cluster.ts";
import { formatTime } from "../format.ts";
import { LogView } from "./log_view.tsx";

/** Selects which part of an application's log is shown. */
export interface LogChoice {
  /** Name of the service whose log is shown; empty for all services. */
  service: string;
  /**
   * Time at which the displayed log ends, in milliseconds since the epoch. Absent to show the latest lines.
   */
  untilMs?: number;
}

/** Shows the log of an application or of a single service, either live or up to a time in the past. */
export function AppLog(
  { cluster, app, choice: { service, untilMs }, onChoose }: {
    cluster: Cluster;
    app: AppState;
    choice: LogChoice;
    onChoose: (choice: LogChoice) => void;
  },
) {
  // Include the selected service in the menu even if the application no longer has it. The user may have
  // selected it through an incident from before its removal.
  const services = [...new Set([...app.services.map(({ name }) => name), service])].filter(Boolean);
  return (
    <LogView cluster={cluster} name={service === "" ? app.name : `${app.name}/${service}`} untilMs={untilMs}>
      {services.length > 1 && (
        <select
          aria-label="Service"
          value={service}
          onChange={({ currentTarget }) => onChoose({ service: currentTarget.value, untilMs })}
        >
          <option value="">All services</option>
          {services.map((name) => <option key={name} value={name}>{name}</option>)}
        </select>
      )}
      {untilMs !== undefined && (
        <>
          <strong>Until {formatTime(untilMs, cluster.agentTime(Date.now()))}</strong>
          <button
            type="button"
            onClick={() => onChoose({ service })}
          >
            Show the latest lines
          </button>
        </>
      )}
    </LogView>
  );
}
