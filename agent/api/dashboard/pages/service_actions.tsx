import type { ServiceState } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { countOf } from "../../../../runtime/lib/wording/amounts.ts";
import { api } from "../api.ts";
import { ActionButton } from "../components/action.tsx";
import { consentOf, previewOf } from "../components/preview.tsx";
import { followRollout } from "../outcomes.ts";

interface ServiceProps {
  application: string;
  service: ServiceState;
}

/** Buttons that start, stop, restart and scale one service. */
export function ServiceActions({ application, service }: ServiceProps) {
  const { name, replicas, stopped, ready } = service;
  const selection = { application, services: [name] };
  const start = { ...selection, reruns: true };
  const subject = `${name} of ${application}`;
  return (
    <div class="service-actions">
      {(stopped > 0 || ready < replicas) && (
        <ActionButton
          label="Start"
          needs="AppService/Start"
          isPrimary={stopped > 0}
          title={`Start ${subject}?`}
          confirm={`Start ${name}`}
          preview={previewOf((_form, call) => api.previews.start(start, call))}
          run={async (_form, { report, call }) => {
            const { warnings } = await followRollout(api.apps.start(start, call), report);
            return { text: `${name} was started`, warnings };
          }}
        />
      )}
      {stopped < replicas && (
        <>
          <ActionButton
            label="Restart"
            needs="AppService/Restart"
            title={`Restart ${subject}?`}
            confirm={`Restart ${name}`}
            preview={previewOf((_form, call) => api.previews.restart({ application, service: name }, call))}
            run={async (_form, { report, call }) => {
              const { warnings } = await followRollout(
                api.apps.restart({ application, service: name }, call),
                report,
              );
              return { text: `${name} was restarted`, warnings };
            }}
          />
          <ActionButton
            label="Stop"
            needs="AppService/Stop"
            title={`Stop ${subject}?`}
            confirm={`Stop ${name}`}
            preview={previewOf((_form, call) => api.previews.stop(selection, call))}
            run={async (_form, { report, call }) => {
              const { warnings } = await followRollout(api.apps.stop(selection, call), report);
              return { text: `${name} was stopped`, warnings };
            }}
          />
        </>
      )}
      <ScaleButton application={application} service={service} />
    </div>
  );
}

function ScaleButton({ application, service: { name, replicas } }: ServiceProps) {
  const requestOf = (form: FormData) => ({ application, replicas: { [name]: Number(form.get("replicas")) } });
  return (
    <ActionButton
      label="Scale"
      needs="AppService/Scale"
      title={`Scale ${name} of ${application}`}
      confirm="Scale"
      preview={previewOf((form, call) => api.previews.scale(requestOf(form), call))}
      run={async (form, { plan, report, call }) => {
        const request = { ...requestOf(form), ...consentOf(plan) };
        const { warnings } = await followRollout(api.apps.scale(request, call), report);
        return { text: `${name} has ${countOf(request.replicas[name], "replica")}`, warnings };
      }}
    >
      <label>
        Replicas <input name="replicas" type="number" min="0" max="1000" defaultValue={replicas} required />
      </label>
    </ActionButton>
  );
}
