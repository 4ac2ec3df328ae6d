//! Users, roles and permissions, and turning authentication on and off.
//!
//! This module is for administration. To log in, set [`crate::Config::user`]: the client then logs in automatically.
//! Passwords passed to this module are sent, but neither stored nor logged.
//!
//! ```no_run
//! # async fn example(client: kvorum_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use kvorum_client::Permission;
//!
//! let auth = client.auth();
//! auth.add_user("root", "secret").await?;
//! auth.add_role("root").await?;
//! auth.grant_role("root", "root").await?;
//!
//! auth.add_role("reader").await?;
//! auth.grant_permission("reader", Permission::read("app/").prefix()).await?;
//! auth.add_user("app", "other secret").await?;
//! auth.grant_role("app", "reader").await?;
//! auth.enable().await?;
//! # Ok(()) }
//! ```

use bytes::Bytes;
use kvorum_api::authpb;
use kvorum_api::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGetRequest,
    AuthRoleGrantPermissionRequest, AuthRoleListRequest, AuthRoleRevokePermissionRequest, AuthStatusRequest,
    AuthUserAddRequest, AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGetRequest,
    AuthUserGrantRoleRequest, AuthUserListRequest, AuthUserRevokeRoleRequest, AuthenticateRequest,
};

use crate::connection::Connection;
use crate::error::Result;
use crate::keys::{self, IntoBytes};
use crate::method;
use crate::response::{
    AuthDisableResponse, AuthEnableResponse, AuthRoleAddResponse, AuthRoleDeleteResponse, AuthRoleGetResponse,
    AuthRoleGrantPermissionResponse, AuthRoleListResponse, AuthRoleRevokePermissionResponse, AuthStatusResponse,
    AuthUserAddResponse, AuthUserChangePasswordResponse, AuthUserDeleteResponse, AuthUserGetResponse,
    AuthUserGrantRoleResponse, AuthUserListResponse, AuthUserRevokeRoleResponse, AuthenticateResponse,
};

/// The authentication API of a cluster.
#[derive(Clone, Debug)]
pub struct Auth {
    connection: Connection,
}

impl Auth {
    /// Creates the authentication API on a connection, which may be shared with other modules.
    #[must_use]
    pub fn new(connection: &Connection) -> Self {
        Self { connection: connection.clone() }
    }

    /// Enables authentication. There must be a user `root` with the role `root`.
    ///
    /// # Errors
    /// [`crate::EtcdError::RootUserNotExist`], [`crate::EtcdError::RootRoleNotExist`], and the errors common to all
    /// calls.
    pub async fn enable(&self) -> Result<AuthEnableResponse> {
        self.connection.call(method::AUTH_ENABLE, &AuthEnableRequest {}).await
    }

    /// Disables authentication.
    ///
    /// # Errors
    /// The errors common to all calls.
    pub async fn disable(&self) -> Result<AuthDisableResponse> {
        self.connection.call(method::AUTH_DISABLE, &AuthDisableRequest {}).await
    }

    /// Whether authentication is enabled, and the revision of users and roles. Needs etcd 3.5.
    ///
    /// # Errors
    /// The errors common to all calls.
    pub async fn status(&self) -> Result<AuthStatusResponse> {
        self.connection.call(method::AUTH_STATUS, &AuthStatusRequest {}).await
    }

    /// Requests a token for a user name and password. Clients with a configured user do this automatically.
    ///
    /// # Errors
    /// [`crate::EtcdError::AuthFailed`], [`crate::EtcdError::AuthNotEnabled`], and the errors common to all calls.
    pub async fn authenticate(&self, name: &str, password: &str) -> Result<AuthenticateResponse> {
        let request = AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
        self.connection.call(method::AUTHENTICATE, &request).await
    }

    /// Adds a user with a password.
    ///
    /// # Errors
    /// [`crate::EtcdError::UserAlreadyExist`], [`crate::EtcdError::UserEmpty`], and the errors common to all calls.
    pub async fn add_user(&self, name: &str, password: &str) -> Result<AuthUserAddResponse> {
        let options = Some(authpb::UserAddOptions { no_password: false });
        let name = name.to_owned();
        let password = password.to_owned();
        self.send_user(AuthUserAddRequest { name, password, options, hashed_password: String::new() }).await
    }

    /// Adds a user without a password, who can authenticate only with a TLS client certificate for this name.
    ///
    /// # Errors
    /// As [`Self::add_user`].
    pub async fn add_user_without_password(&self, name: &str) -> Result<AuthUserAddResponse> {
        let options = Some(authpb::UserAddOptions { no_password: true });
        self.send_user(AuthUserAddRequest { name: name.to_owned(), options, ..AuthUserAddRequest::default() }).await
    }

    async fn send_user(&self, request: AuthUserAddRequest) -> Result<AuthUserAddResponse> {
        self.connection.call(method::USER_ADD, &request).await
    }

    /// The roles of a user.
    ///
    /// # Errors
    /// [`crate::EtcdError::UserNotFound`], and the errors common to all calls.
    pub async fn user(&self, name: &str) -> Result<AuthUserGetResponse> {
        self.connection.call(method::USER_GET, &AuthUserGetRequest { name: name.to_owned() }).await
    }

    /// The names of all users.
    ///
    /// # Errors
    /// The errors common to all calls.
    pub async fn users(&self) -> Result<AuthUserListResponse> {
        self.connection.call(method::USER_LIST, &AuthUserListRequest {}).await
    }

    /// Deletes a user.
    ///
    /// # Errors
    /// [`crate::EtcdError::UserNotFound`], and the errors common to all calls.
    pub async fn delete_user(&self, name: &str) -> Result<AuthUserDeleteResponse> {
        self.connection.call(method::USER_DELETE, &AuthUserDeleteRequest { name: name.to_owned() }).await
    }

    /// Changes a user's password.
    ///
    /// # Errors
    /// [`crate::EtcdError::UserNotFound`], and the errors common to all calls.
    pub async fn change_password(&self, name: &str, password: &str) -> Result<AuthUserChangePasswordResponse> {
        let name = name.to_owned();
        let password = password.to_owned();
        let request = AuthUserChangePasswordRequest { name, password, hashed_password: String::new() };
        self.connection.call(method::USER_CHANGE_PASSWORD, &request).await
    }

    /// Grants a role to a user.
    ///
    /// # Errors
    /// [`crate::EtcdError::UserNotFound`], [`crate::EtcdError::RoleNotFound`], and the errors common to all calls.
    pub async fn grant_role(&self, user: &str, role: &str) -> Result<AuthUserGrantRoleResponse> {
        let request = AuthUserGrantRoleRequest { user: user.to_owned(), role: role.to_owned() };
        self.connection.call(method::USER_GRANT_ROLE, &request).await
    }

    /// Revokes a role from a user.
    ///
    /// # Errors
    /// [`crate::EtcdError::UserNotFound`], [`crate::EtcdError::RoleNotGranted`], and the errors common to all calls.
    pub async fn revoke_role(&self, user: &str, role: &str) -> Result<AuthUserRevokeRoleResponse> {
        let request = AuthUserRevokeRoleRequest { name: user.to_owned(), role: role.to_owned() };
        self.connection.call(method::USER_REVOKE_ROLE, &request).await
    }

    /// Adds a role.
    ///
    /// # Errors
    /// [`crate::EtcdError::RoleAlreadyExist`], [`crate::EtcdError::RoleEmpty`], and the errors common to all calls.
    pub async fn add_role(&self, name: &str) -> Result<AuthRoleAddResponse> {
        self.connection.call(method::ROLE_ADD, &AuthRoleAddRequest { name: name.to_owned() }).await
    }

    /// The permissions of a role.
    ///
    /// # Errors
    /// [`crate::EtcdError::RoleNotFound`], and the errors common to all calls.
    pub async fn role(&self, name: &str) -> Result<AuthRoleGetResponse> {
        self.connection.call(method::ROLE_GET, &AuthRoleGetRequest { role: name.to_owned() }).await
    }

    /// The names of all roles.
    ///
    /// # Errors
    /// The errors common to all calls.
    pub async fn roles(&self) -> Result<AuthRoleListResponse> {
        self.connection.call(method::ROLE_LIST, &AuthRoleListRequest {}).await
    }

    /// Deletes a role.
    ///
    /// # Errors
    /// [`crate::EtcdError::RoleNotFound`], and the errors common to all calls.
    pub async fn delete_role(&self, name: &str) -> Result<AuthRoleDeleteResponse> {
        self.connection.call(method::ROLE_DELETE, &AuthRoleDeleteRequest { role: name.to_owned() }).await
    }

    /// Grants a permission to a role.
    ///
    /// # Errors
    /// [`crate::EtcdError::RoleNotFound`], [`crate::EtcdError::InvalidAuthMgmt`] for an empty range, and the errors
    /// common to all calls.
    pub async fn grant_permission(
        &self,
        role: &str,
        permission: Permission,
    ) -> Result<AuthRoleGrantPermissionResponse> {
        let perm =
            authpb::Permission { perm_type: permission.kind.into(), key: permission.key, range_end: permission.end };
        let request = AuthRoleGrantPermissionRequest { name: role.to_owned(), perm: Some(perm) };
        self.connection.call(method::ROLE_GRANT_PERMISSION, &request).await
    }

    /// Revokes a role's permission for exactly this key or range, whether it is for reading, writing or both.
    ///
    /// # Errors
    /// [`crate::EtcdError::RoleNotFound`], [`crate::EtcdError::PermissionNotGranted`], and the errors common to all
    /// calls.
    pub async fn revoke_permission(
        &self,
        role: &str,
        permission: Permission,
    ) -> Result<AuthRoleRevokePermissionResponse> {
        let Permission { key, end: range_end, .. } = permission;
        let request = AuthRoleRevokePermissionRequest { role: role.to_owned(), key, range_end };
        self.connection.call(method::ROLE_REVOKE_PERMISSION, &request).await
    }
}

/// A permission for a key or a range of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct Permission {
    kind: authpb::permission::Type,
    key: Bytes,
    end: Bytes,
}

impl Permission {
    /// Allows reading a key.
    pub fn read(key: impl IntoBytes) -> Self {
        Self { kind: authpb::permission::Type::Read, key: key.into_bytes(), end: Bytes::new() }
    }

    /// Allows writing a key.
    pub fn write(key: impl IntoBytes) -> Self {
        Self { kind: authpb::permission::Type::Write, ..Self::read(key) }
    }

    /// Allows reading and writing a key.
    pub fn read_write(key: impl IntoBytes) -> Self {
        Self { kind: authpb::permission::Type::Readwrite, ..Self::read(key) }
    }

    /// Extends the permission to all keys with this prefix; to all keys if the prefix is empty.
    pub fn prefix(mut self) -> Self {
        keys::make_prefix(&mut self.key, &mut self.end);
        self
    }

    /// Extends the permission to all keys from this one on.
    pub fn from_key(mut self) -> Self {
        keys::make_from_key(&mut self.key, &mut self.end);
        self
    }

    /// Extends the permission to all keys from this one up to, but not including, `end`.
    pub fn to(mut self, end: impl IntoBytes) -> Self {
        self.end = end.into_bytes();
        self
    }
}
