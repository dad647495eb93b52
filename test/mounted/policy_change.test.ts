/** `scoutfs archive policy` on a site that `setup` has made: outdated files, and its checks. */
import t from 'tap';
import { passes, skip } from './setup_script.js';

t.test('a later change is not undone, and plain text is reported', { skip }, async (t) => {
  passes(t, String.raw`
    store() { scoutfs archive policy -p $DIR "$@" >out 2>&1 || { cat out; false; }; }
    setup 3 --encrypt $USUAL; OWN=$CONFIG/policy.yaml

    scoutfs archive policy -p $DIR | sed 's|^targets:|&\n  second: {folder: /backup/second}|' >new
    store new; says '^less protection: target second .* without encryption'
    says 'warning: target second gets plain text'
    sed 's|/backup/second}|&\n  third: {folder: /var/tmp/third}|' new | store - --json
    says 'third is temporary storage'; says '"reduces_protection": ?true'

    sed -i 's/^after: .*/after: 1m/' $OWN
    fails store $OWN; says 'outdated.*target (second|third) .* is removed'; [ $(wc -l <out) = 1 ]

    # The file as release 0.5.0 has written it.
    sed -i '1c# After a change, store this file in the volume:' $OWN
    store $OWN; says 'warning: this file has no revision and reduces protection'
    says '^less protection: target second .* is removed'
    fails store new; says outdated`);
});
