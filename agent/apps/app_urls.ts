import { serviceLabel } from "../cluster/core/service_plan.ts";
import type { WorkloadManager } from "../workloads/manager.ts";
import type { AppStore } from "./app_store.ts";
import { specOf } from "./check_application.ts";
import { replicaCount } from "./core/releases.ts";

export class AppUrls {
  readonly #options: { store: AppStore; manager: Pick<WorkloadManager, "url" | "domainUrl"> };

  constructor(options: { store: AppStore; manager: Pick<WorkloadManager, "url" | "domainUrl"> }) {
    this.#options = options;
  }

  /**
   * Returns the URLs of an application: one per domain, and one per service with HTTP ports. If only one service has HTTP ports,
   * its host name is the application's name.
   */
  of(application: string): string[] {
    const { store, manager } = this.#options;
    const revision = store.revision(application, store.record(application)?.revision ?? "");
    const services = (revision?.services ?? []).map(({ service }) => service!).filter((service) =>
      replicaCount(service) > 0 && Object.keys(service.template!.ports).length > 0
    );
    return services.flatMap((service) => {
      const { domains, ports, ownPorts } = specOf(service);
      const host = services.length === 1 ? application : serviceLabel(application, service.name);
      const url = manager.url({ id: host, spec: { ports, ownPorts } });
      return [...domains.map((domain) => manager.domainUrl(domain, { ports, ownPorts })), url];
    });
  }
}
