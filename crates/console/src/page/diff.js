// The differences between two texts, line by line (Myers' algorithm).

/** Beyond this many changed lines, the texts count as entirely different: the time grows with its square. */
const CHANGES_MAX = 1000;

/** Returns `{ kind, text }` for each line; the kind is "same", "removed" or "added". */
export function differences(before, after) {
  const [old, now] = [before.split("\n"), after.split("\n")];
  let start = 0;
  while (start < old.length && start < now.length && old[start] === now[start]) start++;
  let [oldEnd, nowEnd] = [old.length, now.length];
  while (oldEnd > start && nowEnd > start && old[oldEnd - 1] === now[nowEnd - 1]) {
    oldEnd--;
    nowEnd--;
  }
  const lines = (kind, list) => list.map((text) => ({ kind, text }));
  const [removed, added] = [old.slice(start, oldEnd), now.slice(start, nowEnd)];
  return [
    ...lines("same", old.slice(0, start)),
    ...(shortestEdit(removed, added) ?? [...lines("removed", removed), ...lines("added", added)]),
    ...lines("same", old.slice(oldEnd)),
  ];
}

/** Finds the fewest changes; null if there are too many. `furthest[k]` is how far in `old` one gets on diagonal k. */
function shortestEdit(old, now) {
  const trace = [];
  let furthest = new Map([[1, 0]]);
  for (let changes = 0; changes <= Math.min(old.length + now.length, CHANGES_MAX); changes++) {
    trace.push(new Map(furthest));
    for (let diagonal = -changes; diagonal <= changes; diagonal += 2) {
      let x = isInsertion(furthest, diagonal, changes) ? furthest.get(diagonal + 1) : furthest.get(diagonal - 1) + 1;
      while (x < old.length && x - diagonal < now.length && old[x] === now[x - diagonal]) x++;
      furthest.set(diagonal, x);
      if (x >= old.length && x - diagonal >= now.length) return walkBack(trace, old, now);
    }
  }
  return null;
}

const isInsertion = (furthest, diagonal, changes) =>
  diagonal === -changes || (diagonal !== changes && furthest.get(diagonal - 1) < furthest.get(diagonal + 1));

function walkBack(trace, old, now) {
  const result = [];
  let [x, y] = [old.length, now.length];
  for (let changes = trace.length - 1; changes >= 0; changes--) {
    const furthest = trace[changes];
    const diagonal = x - y;
    const previous = isInsertion(furthest, diagonal, changes) ? diagonal + 1 : diagonal - 1;
    const fromX = furthest.get(previous);
    const fromY = fromX - previous;
    while (x > fromX && y > fromY && x > 0 && y > 0) {
      result.push({ kind: "same", text: old[--x] });
      y--;
    }
    if (changes > 0) {
      result.push(x === fromX ? { kind: "added", text: now[--y] } : { kind: "removed", text: old[--x] });
    }
  }
  return result.reverse();
}
