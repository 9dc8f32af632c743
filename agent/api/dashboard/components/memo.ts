import { Component, type VNode } from "preact";

/** Returns a component that re-renders only if one of its properties has changed. */
export function memo<Props extends object>(draw: (props: Props) => VNode | null) {
  return class Memo extends Component<Props> {
    override shouldComponentUpdate(next: Props): boolean {
      const { props } = this;
      return Object.keys(next).some((key) => next[key as keyof Props] !== props[key as keyof Props]);
    }

    override render(props: Props): VNode | null {
      return draw(props);
    }
  };
}
