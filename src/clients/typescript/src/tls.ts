// The CA, certificate and key of a client, which follow their files.

import { createPrivateKey, X509Certificate } from "node:crypto";
import { stat } from "node:fs/promises";
import { resolve } from "node:path";
import { createSecureContext, type SecureContext } from "node:tls";
import { readSmallFile } from "./files.js";

/** The CA, the certificate and its key, as paths or as contents. */
type Files = (string | undefined)[];

/** The alerts with which a server ends a handshake because of the client's certificate, as Node.js names them. */
const CERTIFICATE_ALERT = /^ERR_SSL_.*_ALERT_(\w*CERTIFICATE\w*|UNKNOWN_CA|DECRYPT_ERROR|ACCESS_DENIED)$/;

/** Returns whether this error of a connection shows that the server has answered the handshake in plain text. */
export function isPlainResponse(error: unknown): boolean {
  const code = (error as NodeJS.ErrnoException | null)?.code;
  return /^ERR_SSL_(WRONG_VERSION_NUMBER|RECORD_LAYER_FAILURE|PACKET_LENGTH_TOO_LONG)$/.test(String(code));
}

/** The TLS files. Printing this object does not show the key. */
export class TlsFiles {
  readonly #paths: Files;
  #pems: Files;
  #context: SecureContext | undefined;
  #reloading: Promise<void> | null = null;

  private constructor(paths: Files, pems: Files) {
    this.#paths = paths;
    this.#pems = pems;
  }

  static async load(ca?: string, cert?: string, key?: string): Promise<TlsFiles> {
    const paths = [ca, cert, key].map((path) => (path ? resolve(path) : undefined));
    const pems = await Promise.all(paths.map((path) => path && readSmallFile(path)));
    if (pems.some((pem) => pem !== undefined && !pem.includes("-----BEGIN "))) {
      throw new RangeError("the files of the CA, the certificate and its key must be in PEM format");
    }
    if (Boolean(cert) !== Boolean(key)) throw new RangeError("certFile and keyFile must be given together");
    return new TlsFiles(paths, pems);
  }

  get isEmpty(): boolean {
    return !this.#paths.some(Boolean);
  }

  get hasCertificate(): boolean {
    return this.#paths[1] !== undefined;
  }

  /** Returns what to do if this error of a connection is a refusal of the client's certificate, and null otherwise. */
  explainRefusal(error: unknown): string | null {
    const code = (error as NodeJS.ErrnoException | null)?.code;
    const alert = CERTIFICATE_ALERT.exec(String(code))?.[1]?.toLowerCase();
    if (!alert) return null;
    if (!this.hasCertificate) return `requires a client certificate (TLS alert ${alert}); set certFile and keyFile`;
    const advice = "use one that has not expired, is for client authentication, and is signed by the node's --tls-ca";
    return `refused the client certificate ${this.#paths[1]} (TLS alert ${alert}); ${advice}`;
  }

  /** Returns the context of the last usable files. The first call throws if OpenSSL refuses them. */
  context(): SecureContext {
    const [ca, cert, key] = this.#pems;
    return (this.#context ??= createSecureContext({ ca, cert, key }));
  }

  /** Reads the files again. It ignores them while they are unreadable, half written or do not fit together. */
  reload(): Promise<void> {
    return (this.#reloading ??= this.#reload()
      .catch(() => {})
      .finally(() => (this.#reloading = null)));
  }

  async #reload(): Promise<void> {
    // A pipe can be read only once.
    const read = async (path: string | undefined, at: number) =>
      path && (await stat(path)).isFile() ? readSmallFile(path) : this.#pems[at];
    const pems = await Promise.all(this.#paths.map(read));
    if (pems.every((pem, at) => pem === this.#pems[at]) || !pems.every(isWhole)) return;
    const [ca, cert, key] = pems;
    // OpenSSL accepts a CA file without a certificate, and a key of another algorithm than the certificate's.
    if (ca) new X509Certificate(ca);
    if (cert && key && !new X509Certificate(cert).checkPrivateKey(createPrivateKey(key))) return;
    this.#context = createSecureContext({ ca, cert, key });
    this.#pems = pems;
  }
}

function isWhole(pem: string | undefined): boolean {
  return pem === undefined || (pem.match(/-----BEGIN /g)?.length ?? -1) === pem.match(/-----END .*-----/g)?.length;
}
