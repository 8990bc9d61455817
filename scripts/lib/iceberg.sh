# shellcheck shell=bash
# Installs and starts Apache Iceberg's Java REST catalog, on loopback. Sourced after connect.sh.

ICEBERG_VERSION=1.12.0
HADOOP_VERSION=3.5.0
ICEBERG_LIB=$CACHE/iceberg-$ICEBERG_VERSION-hadoop-$HADOOP_VERSION

# Fetches Iceberg's catalog and reader, and sets ICEBERG_CLASSPATH.
need_iceberg_jars() {
  local dir=$ICEBERG_LIB module jars=()
  for module in core api data parquet aws aws-bundle; do
    jars+=("org.apache.iceberg:iceberg-$module:$ICEBERG_VERSION")
  done
  # The REST servlet is published only with Iceberg's tests. Parquet's reader needs Hadoop's classes.
  need_java && maven_fetch "$dir" "${jars[@]}" "org.apache.iceberg:iceberg-core:$ICEBERG_VERSION:tests" \
    org.eclipse.jetty.ee10:jetty-ee10-servlet:12.1.16 org.xerial:sqlite-jdbc:3.55.0.0 \
    org.apache.hadoop:hadoop-client-{runtime,api}:"$HADOOP_VERSION" \
    org.slf4j:slf4j-simple:2.0.20 || return 1
  export ICEBERG_CLASSPATH="$dir/*"
}

# Also fetches Kafka Connect and Apache's sink, and sets ICEBERG_SINK_CLASSPATH.
need_iceberg_sink() {
  # The sink needs a class that Kafka 4.4 has moved.
  local version=4.3.1 dir=$CACHE/iceberg-sink-$ICEBERG_VERSION
  local runtime=$CACHE/connect-$version
  need_iceberg_jars && maven_fetch "$runtime" "org.apache.kafka:connect-runtime:$version" org.slf4j:slf4j-simple:1.7.36 &&
    maven_fetch "$dir" "org.apache.iceberg:iceberg-kafka-connect:$ICEBERG_VERSION" || return 1
  export ICEBERG_SINK_CLASSPATH="$runtime/*:$dir/*:$ICEBERG_CLASSPATH"
}

# Installs PySpark in an environment of its own, and Iceberg's runtime for it. Sets SPARK_PYTHON and SPARK_CLASSPATH.
need_spark() {
  local PYTHON dir=$CACHE/iceberg-spark-4.1-$ICEBERG_VERSION
  # Java 25 needs Spark 4.2, for which Iceberg has no runtime.
  need_java_21 && need_iceberg_jars && pip_install "$CACHE/spark-venv" pyspark==4.1.4 &&
    maven_fetch "$dir" "org.apache.iceberg:iceberg-spark-runtime-4.1_2.13:$ICEBERG_VERSION" || return 1
  export SPARK_PYTHON=$PYTHON
  export SPARK_CLASSPATH="$dir/*:$ICEBERG_LIB/iceberg-aws-bundle-$ICEBERG_VERSION.jar"
}

# Installs ClickHouse's engine as a Python library, in an environment of its own. Sets CLICKHOUSE_PYTHON.
need_clickhouse() {
  local PYTHON
  pip_install "$CACHE/clickhouse-venv" chdb-core==26.9.0 || return 1
  export CLICKHOUSE_PYTHON=$PYTHON
}

# start_iceberg_catalog DIRECTORY: starts a catalog whose warehouse is in the bucket of start_s3. It requires
# OAuth, and vends the bucket's keys on request. Sets OTTLA_TEST_ICEBERG (the URL),
# OTTLA_TEST_ICEBERG_CREDENTIAL (ID:SECRET), ICEBERG_PID and ICEBERG_COMMAND (which starts it again). The log
# is DIRECTORY/log.
start_iceberg_catalog() {
  local dir=$1 port
  port=$(free_port)
  mkdir -p "$dir"
  export OTTLA_TEST_ICEBERG=http://127.0.0.1:$port OTTLA_TEST_ICEBERG_CREDENTIAL=ottla:oauth-$RANDOM-$RANDOM
  # The AWS SDK would otherwise ask the instance metadata service for what its settings lack.
  local command=(env AWS_EC2_METADATA_DISABLED=true java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Xmx384m
    -Dorg.slf4j.simpleLogger.defaultLogLevel=warn -cp "$ICEBERG_CLASSPATH"
    "$ROOT/tests/interop/connect/java/IcebergCatalog.java" "$port" "$dir")
  "${command[@]}" >"$dir/log" 2>&1 &
  export ICEBERG_PID=$! ICEBERG_COMMAND="${command[*]}"
  await_server "$ICEBERG_PID" "$dir/log" curl -sS --noproxy '*' --max-time 20 "$OTTLA_TEST_ICEBERG/v1/config"
}

stop_iceberg_catalog() {
  if [ -z "${ICEBERG_PID:-}" ]; then return 0; fi
  stop_children KILL "$ICEBERG_PID"
  ICEBERG_PID=
}

# Installs moto, which imitates AWS Glue, and the boto3 that PyIceberg's GlueCatalog needs. Sets GLUE_PACKAGES.
need_moto() {
  local PYTHON
  pip_install "$CACHE/moto-venv" 'moto[glue]==5.2.7' flask==3.1.3 flask-cors==6.1.0 || return 1
  GLUE_PACKAGES=$("$PYTHON" -c 'import site; print(site.getsitepackages()[0])')
  export GLUE_PACKAGES
}
