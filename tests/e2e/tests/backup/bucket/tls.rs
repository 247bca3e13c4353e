//! S3 and STS behind a private CA.

use std::sync::Arc;

use harness::{Authority, LOOPBACK};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::net::{TcpListener, TcpStream};

use super::Bucket;
use super::front::{Front, Reply};
use super::operator::{Operator, Place};

/// Terminates TLS in front of a local server, and returns the new URL.
fn with_tls(authority: &Authority, url: &str) -> String {
    let (files, backend) = (authority.sign("server", LOOPBACK), url.replace("http://", ""));
    let chain = vec![CertificateDer::from_pem_file(&files.cert).unwrap()];
    let key = PrivateKeyDer::from_pem_file(&files.key).unwrap();
    let config = rustls::ServerConfig::builder().with_no_client_auth().with_single_cert(chain, key).unwrap();
    let (acceptor, runtime) = (tokio_rustls::TlsAcceptor::from(Arc::new(config)), e2e::rpc::runtime());
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());
    let serve = async move {
        while let Ok((socket, _)) = listener.accept().await {
            let (handshake, backend) = (acceptor.accept(socket), TcpStream::connect(backend.clone()));
            tokio::spawn(async {
                tokio::io::copy_bidirectional(&mut handshake.await?, &mut backend.await?).await
            });
        }
    };
    std::thread::spawn(move || runtime.block_on(serve));
    url
}

/// `AWS_CA_BUNDLE` and `ca_bundle` were ignored.
#[test]
fn the_ca_bundle_of_aws_tools_is_trusted_for_s3_and_sts() {
    const ISSUED: &str = "<R><AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>id</AccessKeyId>\
                          <SecretAccessKey>secret</SecretAccessKey></Credentials></AssumeRoleWithWebIdentityResult></R>";
    let (operator, dir, bucket) = (Operator::start(), tempfile::tempdir().unwrap(), Bucket::default());
    let (authority, sts) = (Authority::new(dir.path(), "ca"), Front::mock(|_| Reply::new(200, ISSUED)));
    let place = Place::without_keys("s3://kept/p", &with_tls(&authority, &bucket.serve())).with(&[
        ("AWS_ENDPOINT_URL_STS", &with_tls(&authority, &sts.url)),
        ("AWS_WEB_IDENTITY_TOKEN_FILE", &operator.write("token", "t")),
        ("AWS_ROLE_ARN", "r"),
    ]);
    operator.fails(&place, "list", "certificate");
    operator.save(&place.clone().with(&[("AWS_CA_BUNDLE", &authority.cert())]));
    operator.write(".aws/config", &format!("[default]\nca_bundle = {}", authority.cert()));
    operator.restore(&place);
    let overridden = place.with(&[("AWS_CA_BUNDLE", "absent.pem")]);
    operator.fails(&overridden, "list", "AWS_CA_BUNDLE");
    operator.restore(&overridden.flag(&format!("--s3-cacert={}", authority.cert())));
}
