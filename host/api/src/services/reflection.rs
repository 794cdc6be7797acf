//! gRPC server reflection, from which tools such as `grpcurl` learn the API.
//!
//! It needs no authentication, because it returns only the published API. Versions `v1` and
//! `v1alpha` have the same encoding.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost_reflect::{DescriptorPool, FileDescriptor, MessageDescriptor};
use proto::grpc::reflection::v1 as pb;
use proto::grpc::reflection::v1::server_reflection_request::MessageRequest;
use proto::grpc::reflection::v1::server_reflection_response::MessageResponse;

use crate::grpc::call::Disconnected;
use crate::grpc::decode::decode;
use crate::grpc::descriptors::pool;
use crate::grpc::method::SERVICES;
use crate::grpc::status::{Code, Status};
use crate::grpc::streaming::{Requests, Responses};
use crate::grpc::wire::Frame;

/// ServerReflectionInfo: responds to each request, until the client ends the stream.
pub(crate) async fn info(
    requests: &mut Requests<'_>,
    responses: &mut Responses<'_, '_>,
) -> Result<Result<(), Status>, Disconnected> {
    // A file is sent as a dependency only once on a stream.
    let mut sent = BTreeSet::new();
    loop {
        let response = match responses.drive_until(requests.next()).await? {
            Ok(Some(message)) => respond(&message, &mut sent),
            Ok(None) => return Ok(Ok(())),
            Err(status) => Err(status),
        };
        match response {
            Ok(response) => responses.send(Frame::message(&response)).await?,
            Err(status) => return Ok(Err(status)),
        }
    }
}

fn respond(
    message: &Bytes,
    sent: &mut BTreeSet<String>,
) -> Result<pb::ServerReflectionResponse, Status> {
    let request = decode::<pb::ServerReflectionRequest>(message)?;
    let Some(query) = &request.message_request else {
        return Err(Status::new(Code::InvalidArgument, "the reflection request has no query"));
    };
    // A name that is not found does not end the stream.
    let response = look_up(query, sent).unwrap_or_else(|error_message| {
        let error_code = Code::NotFound as i32;
        MessageResponse::ErrorResponse(pb::ErrorResponse { error_code, error_message })
    });
    Ok(pb::ServerReflectionResponse {
        valid_host: request.host.clone(),
        original_request: Some(request),
        message_response: Some(response),
    })
}

fn look_up(query: &MessageRequest, sent: &mut BTreeSet<String>) -> Result<MessageResponse, String> {
    let message = |name: &str| -> Result<MessageDescriptor, String> {
        pool().get_message_by_name(name).ok_or_else(|| format!("unknown message type {name}"))
    };
    let file = match query {
        MessageRequest::ListServices(_) => {
            let service = SERVICES.map(|name| pb::ServiceResponse { name: name.to_owned() }).into();
            return Ok(MessageResponse::ListServicesResponse(pb::ListServiceResponse { service }));
        }
        MessageRequest::AllExtensionNumbersOfType(name) => {
            let extension_number =
                message(name)?.extensions().map(|each| each.number().cast_signed()).collect();
            let numbers =
                pb::ExtensionNumberResponse { base_type_name: name.clone(), extension_number };
            return Ok(MessageResponse::AllExtensionNumbersResponse(numbers));
        }
        MessageRequest::FileByFilename(name) => {
            pool().get_file_by_name(name).ok_or_else(|| format!("unknown file {name}"))?
        }
        MessageRequest::FileContainingSymbol(name) => {
            file_of(pool(), name).ok_or_else(|| format!("unknown symbol {name}"))?
        }
        MessageRequest::FileContainingExtension(wanted) => {
            let name = &wanted.containing_type;
            let number = wanted.extension_number;
            let extension = message(name)?.get_extension(number.cast_unsigned());
            extension.ok_or_else(|| format!("{name} has no extension {number}"))?.parent_file()
        }
    };
    let file_descriptor_proto = with_dependencies(file, sent);
    Ok(MessageResponse::FileDescriptorResponse(pb::FileDescriptorResponse {
        file_descriptor_proto,
    }))
}

/// The file that declares a service, method, message, field, oneof, enum, enum value or extension.
fn file_of(pool: &DescriptorPool, symbol: &str) -> Option<FileDescriptor> {
    let (parent, name) = symbol.rsplit_once('.').unwrap_or_default();
    let service = pool.get_service_by_name(symbol).or_else(|| {
        let service = pool.get_service_by_name(parent)?;
        let has_method = service.methods().any(|method| method.name() == name);
        has_method.then_some(service)
    });
    let message = pool.get_message_by_name(symbol).or_else(|| {
        let message = pool.get_message_by_name(parent)?;
        let has_member = message.get_field_by_name(name).is_some()
            || message.oneofs().any(|oneof| oneof.name() == name);
        has_member.then_some(message)
    });
    let enumeration = pool.get_enum_by_name(symbol).or_else(|| {
        pool.all_enums().find(|each| each.values().any(|value| value.full_name() == symbol))
    });
    service
        .map(|service| service.parent_file())
        .or_else(|| Some(message?.parent_file()))
        .or_else(|| Some(enumeration?.parent_file()))
        .or_else(|| Some(pool.get_extension_by_name(symbol)?.parent_file()))
}

/// Encodes the file, and then everything it imports that is not in `sent`.
fn with_dependencies(file: FileDescriptor, sent: &mut BTreeSet<String>) -> Vec<Bytes> {
    sent.insert(file.name().to_owned());
    let mut encoded = Vec::new();
    let mut pending = vec![file];
    while let Some(file) = pending.pop() {
        encoded.push(file.encode_to_vec().into());
        pending.extend(file.dependencies().filter(|each| sent.insert(each.name().to_owned())));
    }
    encoded
}
