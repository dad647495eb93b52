/**
 * Intersects the Windows ACLs that Samba's acl_xattr stores: `xattr_NTACL` of its xattr.idl, with a
 * security descriptor (MS-DTYP 2.4.6) whose offsets count from the start of the xattr.
 *
 * Invariants
 *   - the result grants nobody more than any input, and a malformed input grants nothing
 *   - the result has version 1. Later versions have a hash of the POSIX permissions, and Samba
 *     ignores such an ACL if the view shows narrower ones.
 */
/** Version 1, a descriptor with SYSTEM as its owner and group, and the revision of its DACL. */
const PREFIX = Buffer.from('0100010000000200' + '010004901c0000001c0000000000000028000000' +
  '010100000000000512000000' + '0400', 'hex');
const DESCRIPTOR_OFFSETS = new Map([[1, 8], [2, 28], [3, 80]]);
/** In version 4, a string comes first, and then a time and a hash. */
const V4 = { STRING_OFFSET: 78, TRAILER_BYTES: 72 };
const [DACL_FIELD, COUNT_FIELD, ACL_HEADER_BYTES] = [16, 4, 8];
const ACE = { FLAGS: 1, SIZE: 2, MASK: 4, INHERITED: 0x10, READ_RIGHTS: 0xb01200a9 };
const DENY_TYPE = /^0[16ac]/;
const [OWNER_RIGHTS, EVERYONE] = ['010100000000000304000000', '010100000000000100000000'];
const XATTR_BYTES_MAX = 65_535;
/** Samba cannot parse an ACL with more (security.idl), and then goes by the mode. */
const ENTRIES_MAX = 2000;

/** The entries in hex, without what makes no difference in a read-only view. */
function entriesOf(xattr: Buffer): string[] {
  try {
    const version = xattr.readUInt16LE(0);
    const descriptor = version !== 4 ? DESCRIPTOR_OFFSETS.get(version) ?? NaN
      : Math.ceil((xattr.indexOf(0, V4.STRING_OFFSET) + 1) / 4) * 4 + V4.TRAILER_BYTES;
    const dacl = xattr.readUInt32LE(descriptor + DACL_FIELD);

    let offset = dacl + ACL_HEADER_BYTES;
    return Array.from({ length: dacl && xattr.readUInt16LE(dacl + COUNT_FIELD) }, () => {
      const end = offset + xattr.readUInt16LE(offset + ACE.SIZE);
      const ace = Buffer.from(xattr.subarray(offset, end));
      offset = end;
      ace.writeUInt8(ace.readUInt8(ACE.FLAGS) & ~ACE.INHERITED, ACE.FLAGS);
      ace.writeInt32LE(ace.readInt32LE(ACE.MASK) & ACE.READ_RIGHTS, ACE.MASK);
      return ace.toString('hex');
    });
  } catch {
    return [];
  }
}

/** All entries that deny, and then the others that every ACL has. Without ACLs it has none. */
export function intersect(xattrs: readonly Buffer[]): Buffer {
  const lists = xattrs.map((xattr) => new Set(entriesOf(xattr)));
  const all = [...new Set(lists.flatMap((list) => [...list]))];
  const entries = [
    // The result has another owner.
    ...all.filter((ace) => DENY_TYPE.test(ace)).map((ace) => ace.replace(OWNER_RIGHTS, EVERYONE)),
    ...all.filter((ace) => !DENY_TYPE.test(ace) && lists.every((list) => list.has(ace))),
  ];

  const body = Buffer.from(entries.join(''), 'hex');
  const header = Uint16Array.of(ACL_HEADER_BYTES + body.length, entries.length, 0);
  const result = Buffer.concat([PREFIX, Buffer.from(header.buffer), body]);
  return result.length > XATTR_BYTES_MAX || entries.length > ENTRIES_MAX ? intersect([]) : result;
}
