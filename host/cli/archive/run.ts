/**
 * `scoutfs archive run`: the agent. It logs to standard error and ends with status 0 on SIGINT,
 * SIGTERM or SIGHUP, and with status 1 when its mount is gone. A second signal ends it at once,
 * which is safe at any step.
 */
import { effectsOf } from '../../admin/archive/effects.js';
import { outdatedKitText } from '../../admin/archive/kit_file.js';
import type { MountedVolume } from '../../archiver.js';
import {
  Context, HistoryService, Monitor, Stats, Stop, UserServer, runAgent, runOnce, userHandlers,
} from '../../archiver.js';
import { REPORT_FILE } from '../../observe/archive/agent_report.js';
import { openLog } from '../../env/open_log.js';
import { listenAsAgent } from '../../env/os/agent_socket.js';
import { nameThisProcessAgent } from '../../env/os/archive_agents.js';
import { ignoreBlockedChildren } from '../../env/os/directory_isolation.js';
import { availableMemoryBytes, startHistoryWorker } from '../../env/os/history_worker.js';
import { relayLogOnFuse } from '../../env/os/log_relay.js';
import { keepMallocTrimmed } from '../../env/os/malloc_trim.js';
import { showsNoStage } from '../../mount/options.js';
import { bytesText, printable } from '../../util/text.js';
import type { Args, CommandIo } from '../command.js';
import { snakeCase } from '../json_keys.js';
import {
  STOP_SIGNALS, amountText, archiveCommand, deletionLog, messageOf, openVolume, showBytes,
  withArchive, withProgress,
} from './session.js';

async function isStagingOff(args: Args, volume: MountedVolume): Promise<boolean> {
  if (args.flag('no-stage')) return true;
  return showsNoStage(await volume.root.readControlFile(volume.ident, 'options'));
}

async function once(args: Args, io: CommandIo): Promise<number> {
  return withArchive(args, io, async (ctx, volume) => {
    await ctx.targetFiles.refresh();
    const noStage = await isStagingOff(args, volume);
    const { stats } = ctx;
    const c = stats.counters;
    const { undone } = await withProgress(io, (progress) => {
      if (stats.readBytes < stats.plannedBytes) {
        showBytes(progress, 'copying', stats.readBytes, stats.plannedBytes);
      } else {
        progress.print(`copied ${amountText({ files: c.copiedFiles, bytes: c.copiedBytes })
        }; released ${amountText({ files: c.releasedFiles, bytes: c.releasedBytes })}`);
      }
    }, () => runOnce(ctx, { noStage }));
    io.out(`copied ${amountText({ files: c.copiedFiles, bytes: c.copiedBytes })}; released ${
      amountText({ files: c.releasedFiles, bytes: c.releasedBytes })}; staged ${
      bytesText(c.stagedBytes)}`);
    if (undone.length > 0) {
      io.err(`scoutfs: archive run: not all work is done: ${printable(undone.join('; '))}`);
    }
    io.result(snakeCase({ ...c, undone }) as object);
    return undone.length === 0 ? 0 : 1;
  }, { logDeletion: deletionLog(io) });
}

export const runCommand = archiveCommand({
  name: 'run',
  args: [],
  description: 'Run the agent: copy, release, stage, verify and repair according to the policy',
  options: [
    { long: 'once', description: 'Do all work that is due and exit; status 1 if some is left' },
    { long: 'no-stage',
      description: 'Fail opens of released files on this mount with ENODATA, as for backups' },
  ],
  // The log's thread would write into the progress line.
  logsTo: (args) => (args.flag('once') && process.stderr.isTTY ? [] : ['err']),
  run: async (args, io) => {
    keepMallocTrimmed();
    if (args.flag('once')) return once(args, io);
    nameThisProcessAgent();
    ignoreBlockedChildren();
    relayLogOnFuse();
    await using volume = await openVolume(args);
    const log = openLog({ write: (line) => { io.err(line.trimEnd()); } });
    const stop = new Stop(io.env.clock);
    const end = (): void => {
      for (const signal of STOP_SIGNALS) process.off(signal, end);
      stop.stop();
    };
    for (const signal of STOP_SIGNALS) process.on(signal, end);
    const noStage = await isStagingOff(args, volume);
    const [effects, stats] = [effectsOf(volume, io, log), new Stats()];
    const monitor =
      new Monitor(effects, stats, !noStage, (text) => volume.writeControlFile(REPORT_FILE, text),
        async (ctx) => await outdatedKitText(ctx, volume.root.path) !== null);
    // A volume without an archive must not get a report.
    await (await Context.open(effects))[Symbol.asyncDispose]();
    const users = new UserServer(io.env.clock, log);
    const onError = (e: unknown): void => {
      log.error(`cannot accept the requests of users: ${messageOf(e)}`);
    };
    // Readers need the agent even if it has no socket.
    await listenAsAgent(volume.ident, (connection) => { users.accept(connection); }, onError)
      .then((close) => stop.onStop(close), onError);
    stop.onStop(() => { users.close(); });
    const history = new HistoryService({ path: volume.root.path, ident: volume.ident },
      startHistoryWorker, availableMemoryBytes);
    monitor.start();
    try {
      const { agentWatch, markers } = monitor;
      await runAgent(effects, stop, { noStage, stats, agentWatch, markers, onStart(w) {
        users.attach(w.ctx, userHandlers(w, { history: (call) => history.serve(w.ctx, call) }));
      } });
    } finally {
      end();
      await monitor.end();
    }
    log.info('the agent has stopped');
    return 0;
  },
});
