# shellcheck shell=sh
# Starts the SQL server of this pod.
set -euf

if [ -d /etc/ottla/login ]; then
  if [ -f /etc/ottla/login/username ]; then SASL_USER=$(cat /etc/ottla/login/username); fi
  OTTLA_SQL_SASL_PASSWORD=$(cat /etc/ottla/login/password)
  export OTTLA_SQL_SASL_USERNAME="$SASL_USER" OTTLA_SQL_SASL_PASSWORD
  if [ -n "${REGISTRY_LOGIN:-}" ]; then
    export OTTLA_SQL_KSQL_SCHEMA_REGISTRY_BASIC_AUTH_CREDENTIALS_SOURCE=USER_INFO
    export OTTLA_SQL_KSQL_SCHEMA_REGISTRY_BASIC_AUTH_USER_INFO="$SASL_USER:$OTTLA_SQL_SASL_PASSWORD"
  fi
fi

host=0.0.0.0
case $POD_IP in *:*) host='[::]' ;; esac
exec ottla-sql /etc/ottla/config/sql.properties --set "listeners=$SCHEME://$host:8088"
