// An ordered map with byte strings as keys.

/** A string with one character per byte, which sorts and compares as the bytes do. */
export function id(key: Uint8Array): string {
  return Buffer.from(key).toString("latin1");
}

export class Table<T extends { key: Uint8Array }> {
  readonly #items: Map<string, T>;

  constructor(original?: Table<T>) {
    this.#items = new Map(original ? original.#items : []);
  }

  get(key: Uint8Array): T | undefined {
    return this.#items.get(id(key));
  }

  set(item: T): void {
    this.#items.set(id(item.key), item);
  }

  delete(key: Uint8Array): void {
    this.#items.delete(id(key));
  }

  /** An empty `end` means no upper bound. */
  range(start: Uint8Array, end: Uint8Array): T[] {
    const [from, to] = [id(start), id(end)];
    const found = [...this.#items].filter(([key]) => key >= from && (to === "" || key < to));
    return found.sort(([a], [b]) => (a < b ? -1 : 1)).map(([, item]) => item);
  }

  all(): T[] {
    return this.range(new Uint8Array(), new Uint8Array());
  }
}
