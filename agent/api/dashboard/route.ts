import { useEffect, useState } from "preact/hooks";

/** Path segments after "#/" in the URL, such as ["workloads", "web"]. */
export type Route = readonly string[];

function currentRoute(): Route {
  return location.hash.replace(/^#\/?/, "").split("/").filter(Boolean).map(decodeURIComponent);
}

/** Returns the link to a view. */
export function linkTo(...route: Route): string {
  return `#/${route.map(encodeURIComponent).join("/")}`;
}

/** Hook that returns the current route and re-renders the component when the route changes. */
export function useRoute(): Route {
  const [route, setRoute] = useState(currentRoute);
  useEffect(() => {
    const changed = () => setRoute(currentRoute());
    addEventListener("hashchange", changed);
    // Read the route once more. This effect runs only after the first paint, and the route may have changed
    // before the listener was added.
    changed();
    return () => removeEventListener("hashchange", changed);
  }, []);
  return route;
}
