/**
 * Sends a command's request to the agent of its mount.
 */
import type { MountedVolume, UserRequest } from '../../archiver.js';
import { AgentCall } from '../../archiver.js';
import { connectToAgent } from '../../env/os/agent_socket.js';
import type { CommandIo } from '../command.js';

/** @throws NO_AGENT */
export function callAgent(io: CommandIo, { ident }: Pick<MountedVolume, 'ident'>,
  request: UserRequest): Promise<AgentCall> {
  return AgentCall.open({ clock: io.env.clock, connect: () => connectToAgent(ident) }, request);
}
