/**
 * The error for a container that a bucket lists, and answers 404 for. The server has lost the
 * object, or its key service fails, and no reply shows which.
 *
 * Invariant: it concerns one object, so the readers of others do not back off.
 */
import { UnavailableError } from './target.js';

export class ListedNotFoundError extends UnavailableError {}
