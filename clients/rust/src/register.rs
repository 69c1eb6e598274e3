//! Quorum registers, which work without a leader.

use bytes::Bytes;
use quorate_proto::quorate::v1::{
    ReadRegisterRequest, ReadRegisterResponse, WriteRegisterRequest, WriteRegisterResponse,
};
use tonic::metadata::MetadataMap;

use crate::fence::OPT_OUT;
use crate::retry::CallKind;
use crate::{Client, Error, Reason, Result, bytes};

impl Client {
    /// Returns `None` if the register was never written.
    pub async fn read_register(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        let (path, request) = ("/quorate.v1.Register/Read", ReadRegisterRequest { key: bytes(key) });
        let response = self.call(CallKind::Read, path, &request, &MetadataMap::new(), self.deadline()).await?;
        let ReadRegisterResponse { tag, value, .. } = response.into_inner();
        Ok(tag.map(|_| value))
    }

    /// Registers have no request IDs, so an attempt with an unknown outcome is not retried.
    /// The write is refused if a lock or a replication policy applies to this client, because registers support
    /// neither.
    pub async fn write_register(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<WriteRegisterResponse> {
        let fences = self.fencing.of_write();
        if !fences.is_empty() {
            return Err(Error::new(
                Reason::InvalidArgument,
                format!("a lock cannot fence a register: write a key instead; {OPT_OUT}"),
            ));
        }
        let (path, request) =
            ("/quorate.v1.Register/Write", WriteRegisterRequest { key: bytes(key), value: bytes(value) });
        Ok(self
            .call(CallKind::Unrepeatable, path, &request, &self.write_headers(&fences)?, self.deadline())
            .await?
            .into_inner())
    }
}
