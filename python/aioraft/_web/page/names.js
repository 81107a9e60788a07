// The names of nodes, or their ids if they have none.

const FIRST_CLIENT_ID = 2 ** 63; // the lowest id of a client

export const isClient = (id) => id >= FIRST_CLIENT_ID;

export class Names {
  constructor(members) {
    this.names = new Map(members.map(({ id, metadata }) => [id, metadata.name]));
  }

  // For a table that also shows the id.
  short(id) {
    return this.names.get(id) ?? (isClient(id) ? "this client" : `node ${id}`);
  }

  // For a sentence.
  full(id) {
    const name = this.names.get(id);
    return name ? `${name} (node ${id})` : this.short(id);
  }

  all(ids) {
    const areNumbers = ids.length > 1 && ids.every((id) => !this.names.get(id) && !isClient(id));
    const each = areNumbers ? ids.map(String) : ids.map((id) => this.full(id));
    return (areNumbers ? "nodes " : "") + each.join(", ").replace(/, ([^,]*)$/, " and $1");
  }
}
