//! Server reflection, used as `grpcurl` uses it.

use futures_util::TryStreamExt;
use prost_reflect::DescriptorPool;
use prost_reflect::prost_types::FileDescriptorProto;
use proto::grpc::reflection::v1::server_reflection_request::MessageRequest as Query;
use proto::grpc::reflection::v1::server_reflection_response::MessageResponse as Answer;
use proto::grpc::reflection::v1::{
    ExtensionRequest, ServerReflectionRequest, ServerReflectionResponse,
};
use tonic::transport::Endpoint;

use super::*;
use crate::grpc::method::Method;

/// Sends the queries on one stream.
async fn ask(running: &Running, version: &str, queries: Vec<Query>) -> Vec<Answer> {
    let url = format!("http://{}", running.address);
    let channel = Endpoint::from_shared(url).unwrap().connect().await.unwrap();
    let mut client = tonic::client::Grpc::new(channel);
    client.ready().await.unwrap();
    let request =
        |query| ServerReflectionRequest { host: String::new(), message_request: Some(query) };
    let requests = tonic::Request::new(tokio_stream::iter(queries.into_iter().map(request)));
    let path = format!("/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo");
    let codec = tonic_prost::ProstCodec::default();
    let stream = client.streaming(requests, path.parse().unwrap(), codec).await.unwrap();
    let answer = |response: ServerReflectionResponse| response.message_response.unwrap();
    stream.into_inner().map_ok(answer).try_collect().await.unwrap()
}

fn files(answer: &Answer) -> Vec<FileDescriptorProto> {
    let Answer::FileDescriptorResponse(response) = answer else { panic!("{answer:?}") };
    let decode = |file: &Bytes| FileDescriptorProto::decode(file.clone()).unwrap();
    response.file_descriptor_proto.iter().map(decode).collect()
}

#[tokio::test]
async fn every_listed_service_is_described_and_served() {
    let running = start();
    for version in ["v1", "v1alpha"] {
        let listed = ask(&running, version, vec![Query::ListServices(String::new())]).await;
        let [Answer::ListServicesResponse(listed)] = &listed[..] else { panic!("{listed:?}") };
        let names: Vec<_> = listed.service.iter().map(|service| service.name.clone()).collect();
        assert!(names.contains(&"etcdserverpb.KV".to_owned()), "{names:?}");
        let queries = names.iter().cloned().map(Query::FileContainingSymbol).collect();
        // The pool rejects a file whose imports are missing.
        let mut pool = DescriptorPool::new();
        for (name, answer) in names.iter().zip(ask(&running, version, queries).await) {
            pool.add_file_descriptor_protos(files(&answer)).unwrap();
            for method in pool.get_service_by_name(name).unwrap().methods() {
                let path = format!("/{name}/{}", method.name());
                assert!(Method::find(&path).is_some(), "{path}");
            }
        }
    }
    running.server.stop(Duration::ZERO);
}

#[tokio::test]
async fn symbols_files_and_extensions_are_found() {
    let running = start();
    let symbol = |name: &str| Query::FileContainingSymbol(name.to_owned());
    let options = "google.protobuf.MethodOptions".to_owned();
    let extension = |extension_number| {
        let containing_type = options.clone();
        Query::FileContainingExtension(ExtensionRequest { containing_type, extension_number })
    };
    let cases = [
        (symbol("etcdserverpb.KV.Nothing"), None),
        (symbol(""), None),
        (extension(-1), None),
        (Query::FileByFilename("nothing.proto".to_owned()), None),
        (symbol("etcdserverpb.KV.Put"), Some("rpc.proto")),
        (symbol("mvccpb.KeyValue.lease"), Some("kv.proto")),
        (symbol("mvccpb.Event.EventType"), Some("kv.proto")),
        (symbol("mvccpb.Event.DELETE"), Some("kv.proto")),
        (symbol("google.api.http"), Some("annotations.proto")),
        (extension(72_295_728), Some("annotations.proto")),
        (Query::FileByFilename("google/api/http.proto".to_owned()), Some("http.proto")),
    ];
    let mut queries: Vec<_> = cases.iter().map(|(query, _)| query.clone()).collect();
    queries.push(Query::AllExtensionNumbersOfType(options.clone()));
    let answers = ask(&running, "v1", queries).await;
    assert_eq!(answers.len(), cases.len() + 1);
    for ((query, expected), answer) in cases.iter().zip(&answers) {
        match (expected, answer) {
            (None, Answer::ErrorResponse(error)) => assert_eq!(error.error_code, 5),
            _ => assert_eq!(files(answer)[0].name().rsplit('/').next(), *expected, "{query:?}"),
        }
    }
    let Some(Answer::AllExtensionNumbersResponse(all)) = answers.last() else { panic!() };
    assert!(all.extension_number.contains(&72_295_728), "{all:?}");
    running.server.stop(Duration::ZERO);
}
