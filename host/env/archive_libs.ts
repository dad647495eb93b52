/**
 * The npm packages that only the archive manager uses, as a bundle entry of their own.
 *
 * Load this module only through `archiveLibs()` (load_archive_libs.ts). A static import would
 * add it to the start-up time of every command.
 */
export { parseXml } from '@rgrove/parse-xml';
export { default as aws4 } from 'aws4';
export * as yaml from 'yaml';
