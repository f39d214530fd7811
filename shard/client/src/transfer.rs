//! The requests that only mirrors and syncs send. They are not part of the stable interface.

use bytes::Bytes;
use odgm_shard_protocol::model::Condition;
use odgm_shard_protocol::object::{CollectionName, ObjectKey};
use odgm_shard_protocol::protocol::transfer::Transfer;
use odgm_shard_protocol::protocol::{Code, Plane};
use serde::Deserialize;

use super::ask::{Question, Repeats};
use super::attempt::Target;
use super::write::Request;
use super::{Edit, Found, GridClient, Result, wire};

#[doc(hidden)]
impl GridClient {
    /// Sends a transfer that stores nothing, and returns the payload of the reply.
    pub async fn transfer(
        &self,
        collection: &CollectionName,
        key: &ObjectKey,
        transfer: &Transfer,
        part: Bytes,
    ) -> Result<Bytes> {
        let partition = self.partition(collection, &key.object).await?;
        let is_upload = matches!(transfer, Transfer::Stage(..));
        let plane = if is_upload { Plane::Command } else { Plane::Data };
        let mut call = self.call(self.options.keys.object(plane, collection, partition, key), &[]);
        call.parameters = format!("transfer={transfer}{}", if is_upload { ";op=put" } else { "" });
        call.payload = is_upload.then_some(part);
        let target =
            matches!(transfer, Transfer::Compare(..)).then_some(Target { plane, collection, partition, key });
        let question = Question {
            call,
            collection: Some(collection.clone()),
            rid: None,
            changes: false,
            repeats: Repeats::Harmless,
        };
        Ok(self.ask_about(target, &question).await?.payload.unwrap_or_default())
    }

    /// Like [`GridClient::edit_in`], but the value may be a delta, and the result has the commit time.
    pub async fn edit_by(
        &self,
        transfer: Option<Transfer>,
        (collection, incarnation): (&CollectionName, [u8; 16]),
        key: &ObjectKey,
        (edit, condition): (Edit, &Condition),
        rid: &str,
    ) -> Result<Found> {
        let mut request = Request::of(edit, condition)?.in_incarnation(incarnation);
        request.parameters.splice(..0, transfer.map(|transfer| ("transfer", transfer.to_string())));
        Found::read(self.command(collection, key, request, rid).await?)
    }

    /// Returns the current lineage if a collection still has an [`Identity::tag`](crate::Identity::tag), and its node
    /// has had an earlier lineage. The reply is much smaller than the identity.
    pub async fn confirm_identity(
        &self,
        collection: &CollectionName,
        lineage: Option<&str>,
        tag: &str,
    ) -> Result<Option<Option<String>>> {
        #[derive(Deserialize)]
        struct Brief {
            lineage: Option<String>,
            tag: Option<String>,
        }
        let parameters =
            Vec::from_iter(lineage.map(|lineage| ("lineage", lineage)).into_iter().chain([("unless", tag)]));
        let call = self.call(self.options.keys.meta(collection), &parameters);
        match self
            .ask(&Question { call, collection: None, rid: None, changes: false, repeats: Repeats::Harmless })
            .await
        {
            Err(error) if error.code() == Some(Code::InvalidParameter) => Ok(None),
            answer => wire::json(&answer?).map(|Brief { lineage, tag }| tag.is_none().then_some(lineage)),
        }
    }
}
