/** Reports whether `project` depends on `other`. */
type Needs<Project> = (project: Project, other: Project) => boolean;

/**
 * Orders projects so that each comes after those that it `requires` and, where possible, after those that it `prefers` to follow.
 * Otherwise, and in a cycle, the given order decides.
 */
export function inDependencyOrder<Project>(
  projects: readonly Project[],
  { requires, prefers }: { requires: Needs<Project>; prefers: Needs<Project> },
): Project[] {
  const left = [...projects];
  const isFree = (needs: Needs<Project>) => (project: Project) =>
    !left.some((other) => other !== project && needs(project, other));
  return projects.map(() => {
    const possible = left.filter(isFree(requires));
    const next = possible.find(isFree(prefers)) ?? possible[0] ?? left[0];
    return left.splice(left.indexOf(next), 1)[0];
  });
}
