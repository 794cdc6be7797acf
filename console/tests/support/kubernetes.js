// Encodes objects as the Kubernetes API server stores them.

/**
 * A length-delimited protobuf field.
 * @param {number} number @param {...(string | Buffer)} parts
 */
function field(number, ...parts) {
  const content = Buffer.concat(parts.map((part) => Buffer.from(part)));
  const length = [];
  for (let rest = content.length; length.length === 0 || rest > 0; rest >>= 7) {
    length.push((rest & 0x7f) | (rest > 0x7f ? 0x80 : 0));
  }
  return Buffer.concat([Buffer.from([(number << 3) | 2, ...length]), content]);
}

/** @param {string} name @param {string} namespace @param {Record<string, string>} labels */
export function pod(name, namespace, labels) {
  const entries = Object.entries(labels).map(([key, value]) =>
    field(11, field(1, key), field(2, value)),
  );
  const metadata = field(1, field(1, name), field(3, namespace), ...entries);
  return Buffer.concat([
    Buffer.from("k8s\0"),
    field(1, field(1, "v1"), field(2, "Pod")),
    field(2, metadata),
  ]);
}
