/** The oldest major version of Node that scoutfs accepts, from package.json. */
import { readFileSync } from 'node:fs';

const { engines } = JSON.parse(readFileSync(new URL('../package.json', import.meta.url), 'utf8'));

export const NODE_MIN = Number(engines.node.replace('>=', ''));
