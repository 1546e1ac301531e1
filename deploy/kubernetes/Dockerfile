# The image of servers, drivers and executors. `make image` builds it from a release archive that includes Java.
ARG BASE=docker.io/library/python:3.14-slim
FROM $BASE
ARG ARCHIVE=jobserver-*-py3.14-x86_64.tar.gz
ADD $ARCHIVE /opt/
# The first run creates the Python environment, which is read-only for the user of the image.
RUN set -- /opt/jobserver-* \
    && if [ $# != 1 ]; then echo "Found $# release archives. Choose one with --build-arg ARCHIVE=FILE." >&2; exit 1; fi \
    && ln -s "$1" /opt/jobserver \
    && /opt/jobserver/bin/jobserver --help >/dev/null \
    && ln -s "$1"/venv-* /opt/venv \
    && useradd --uid 1000 --create-home jobserver \
    && install --directory --owner jobserver /var/lib/jobserver
ENV PATH=/opt/jobserver/bin:$PATH JOBSERVER_CLASS_ARCHIVE=/opt/class-archive
# Drivers and executors start faster with a JVM class archive, and a pod cannot reuse one that another pod has built.
RUN /opt/venv/bin/python -m jobserver.local.class_archive
USER 1000
WORKDIR /var/lib/jobserver
CMD ["jobserver-task"]
