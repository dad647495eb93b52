/** `archive status` names the objects that need a key. */
import t from 'tap';
import { keyNeedText } from '../../host/cli/archive/status.js';

const need = { recipients: ['K'], containers: 0, catalogue: false };

t.equal(keyNeedText({ ...need, dumps: 2 }), 'K for 2 dumps');
t.equal(keyNeedText({ ...need, containers: 1, catalogue: true }),
  'K for 1 container and catalogue parts');
