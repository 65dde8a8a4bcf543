/** Two entries, because components alternate between two parts of the same list. */
const CACHE_SIZE = 2;

/** Memoizes by shallow equality of the input. `make` also receives the last result, whose parts it may reuse. */
export function remember<T extends object, R>(make: (input: T, last: R | undefined) => R): (input: T) => R {
  let kept: { input: T; result: R }[] = [];
  const isSame = (a: T, b: T) => Object.entries(a).every(([key, value]) => Object.is(value, b[key as keyof T]));
  return (input) => {
    const found = kept.find((each) => isSame(input, each.input)) ?? { input, result: make(input, kept[0]?.result) };
    kept = [found, ...kept.filter((each) => each !== found)].slice(0, CACHE_SIZE);
    return found.result;
  };
}
