/** Which Node release lines get security fixes. Add a line when a package has passed with it. */

/** The last day of support, from the Node.js release schedule. */
const END_OF_LIFE = { 26: '2029-04-30' };

/** @returns why a package should not include this Node, or null */
export function supportWarning(version, now = new Date()) {
  const major = parseInt(version, 10);
  const lines = Object.keys(END_OF_LIFE).map(Number);
  const supported = lines.filter((line) => now.toISOString().slice(0, 10) <= END_OF_LIFE[line]);
  if (supported.includes(major)) return null;
  const cause = major > lines.at(-1) ? 'is newer than the versions that scoutfs was tested with'
    : 'has reached its end of life and gets no security fixes';
  return `the package includes Node ${version}, which ${cause}; pass --node PATH with ${
    supported.length === 0 ? 'a current LTS release' : `Node ${supported.join(' or ')}`}`;
}
