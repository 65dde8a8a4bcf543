/** Filters that are stored in the URL, which omits their default values. */
import { routeGo, routeParse } from "./route";

export function filterParse<Filter extends Record<string, string>>(defaults: Filter, query: string): Filter {
  const params = new URLSearchParams(query);
  const entries = Object.entries(defaults).map(([name, value]) => [name, params.get(name) || value]);
  return Object.fromEntries(entries);
}

export const filterQuery = (defaults: Record<string, string>, filter: Record<string, string>) =>
  Object.fromEntries(Object.entries(filter).filter(([name, value]) => value !== "" && value !== defaults[name]));

/** Connects fields to the URL. It reads the URL for each change, because two fields can change before the next render. */
export function filterEditor<Filter extends Record<string, string>>(
  defaults: Filter,
  href: (filter: Filter) => string,
) {
  const current = () => filterParse(defaults, routeParse(location.hash).query);
  const apply = (change: Record<string, string>) => routeGo(href({ ...current(), ...change }));
  const bind = (name: keyof Filter) => ({
    value: current()[name],
    onChange: (text: string) => apply({ [name]: text }),
  });
  return { apply, bind };
}

/** The values of a select, each with its label. */
export type Options<Value extends string = string> = readonly (readonly [Value, string])[];

/** Undefined for the empty option, and for a text that is not an option. */
export const optionOf = <Value extends string>(options: Options<Value>, text: string) =>
  options.find(([value]) => value !== "" && value === text)?.[0] as Exclude<Value, ""> | undefined;
